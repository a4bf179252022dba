//! Validates a token's claims and maps them to a user.

use std::collections::BTreeSet;

use api_cel::{Datum, FieldUsage, Steps};
use api_json::{Value, json};

use crate::User;
use crate::config_file::{self, Expression, Section};
use crate::user::CREDENTIAL_ID;

/// The validation rules and claim mappings of one issuer.
#[derive(Debug)]
pub(super) struct ClaimRules {
    required_claims: Vec<(String, String)>,
    claim_conditions: Vec<Condition>,
    username: Option<Mapping>,
    groups: Option<Mapping>,
    uid: Option<Mapping>,
    extra: Vec<(String, Expression)>,
    user_conditions: Vec<Condition>,
}

#[derive(Debug)]
struct Condition {
    expression: Expression,
    message: String,
}

#[derive(Debug)]
enum Mapping {
    Claim { name: String, prefix: String },
    Expression(Expression),
}

impl ClaimRules {
    /// Parses the rules and mappings of an issuer. Problems are recorded in the section, not returned.
    pub(super) fn read(issuer: &Section<'_>) -> Self {
        let mut required_claims = Vec::new();
        let mut claim_conditions = Vec::new();
        for rule in issuer.children("claimValidationRules") {
            match rule.text("claim") {
                claim if claim.is_empty() => claim_conditions.extend(Condition::read(&rule, "claims")),
                claim => {
                    rule.allow_only(&["claim", "requiredValue"]);
                    required_claims.push((claim, rule.text("requiredValue")));
                }
            }
        }

        let mappings = issuer.child("claimMappings");
        mappings.allow_only(&["username", "groups", "uid", "extra"]);
        let username = mappings.child("username");
        if username.text("claim").is_empty() && username.text("expression").trim().is_empty() {
            username.error("", "claim or expression is required");
        }

        let user_rules = issuer.children("userValidationRules");
        let rules = Self {
            required_claims,
            claim_conditions,
            username: Mapping::read(&username, true),
            groups: Mapping::read(&mappings.child("groups"), true),
            uid: Mapping::read(&mappings.child("uid"), false),
            extra: read_extra(&mappings),
            user_conditions: user_rules.iter().filter_map(|rule| Condition::read(rule, "user")).collect(),
        };

        if rules.trusts_unverified_email() {
            let why = "uses claims.email, so it, an extra mapping or a validation rule must use claims.email_verified";
            username.error("expression", why);
        }
        rules
    }

    /// Returns whether the user name comes from `claims.email` although no expression reads `claims.email_verified`.
    /// That is unsafe, because many providers let users enter any address.
    fn trusts_unverified_email(&self) -> bool {
        let Some(Mapping::Expression(username)) = &self.username else { return false };
        let uses =
            |expression: &Expression, claim| FieldUsage::of([&expression.rule], &["claims"]).below(claim).is_some();

        let conditions = self.claim_conditions.iter().map(|condition| &condition.expression);
        let mut expressions = conditions.chain(self.extra.iter().map(|(_, expression)| expression)).chain([username]);
        uses(username, "email") && !expressions.any(|expression| uses(expression, "email_verified"))
    }

    /// Validates a token's claims and maps them to a user. The error is the reason for rejecting the token.
    pub(super) fn user(&self, claims: &Value) -> Result<User, String> {
        let token = Claims { json: claims, variable: datum(claims), steps: config_file::budget() };
        for (claim, expected) in &self.required_claims {
            if claims.get(claim).and_then(Value::as_str) != Some(expected) {
                return Err(format!("the claim {claim:?} must be {expected:?}"));
            }
        }
        self.claim_conditions.iter().try_for_each(|rule| rule.check(("claims", &token.variable), &token.steps))?;

        let mut user = User { name: token.username(self.username.as_ref())?, ..User::default() };
        user.groups = self.groups.as_ref().map(|groups| token.groups(groups)).transpose()?.unwrap_or_default();
        user.uid = self.uid.as_ref().map(|uid| token.text(uid)).transpose()?.unwrap_or_default();

        if let Some(id) = claims["jti"].as_str().filter(|id| !id.is_empty()) {
            user.extra.insert(CREDENTIAL_ID.to_owned(), vec![format!("JTI={id}")]);
        }

        for (key, expression) in &self.extra {
            let values = token.texts(expression)?;
            if !values.is_empty() {
                user.extra.insert(key.clone(), values);
            }
        }

        let user_info = json!({ "username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra });
        self.user_conditions.iter().try_for_each(|rule| rule.check(("user", &datum(&user_info)), &token.steps))?;

        // The user rules have run by now, so they see only the groups that the provider gave.
        user.authenticated();
        Ok(user)
    }
}

impl Condition {
    fn read(section: &Section<'_>, variable: &str) -> Option<Self> {
        section.allow_only(&["expression", "message"]);
        if section.text("expression").trim().is_empty() {
            section.error("expression", "required");
        }
        Some(Self { expression: section.expression("expression", variable, true)?, message: section.text("message") })
    }

    fn check(&self, variable: (&str, &Datum), steps: &Steps) -> Result<(), String> {
        let failure = || format!("validation expression '{}' failed: {}", self.expression.source, self.message);
        if self.expression.holds(variable, steps)? { Ok(()) } else { Err(failure()) }
    }
}

impl Mapping {
    /// Parses a mapping from a claim or an expression. Returns `None` if it is absent, or if it is invalid, which is
    /// recorded in the section. `has_prefix` says whether this mapping takes a `prefix`.
    fn read(section: &Section<'_>, has_prefix: bool) -> Option<Self> {
        section.allow_only(if has_prefix { &["claim", "expression", "prefix"] } else { &["claim", "expression"] });

        let name = section.text("claim");
        let prefix = section.text("prefix");
        match (name.is_empty(), section.expression("expression", "claims", false)) {
            (true, None) => return None,
            (true, Some(expression)) if prefix.is_empty() => return Some(Self::Expression(expression)),
            (true, Some(_)) => section.error("prefix", "cannot be combined with expression"),
            (false, Some(_)) => section.error("", "claim and expression cannot both be set"),
            (false, None) if has_prefix && !section.mentions("prefix") => {
                section.error("prefix", "required with claim; use \"\" for no prefix");
            }
            (false, None) => return Some(Self::Claim { name, prefix }),
        }
        None
    }
}

/// Parses the `extra` mappings into keys and their value expressions.
fn read_extra(mappings: &Section<'_>) -> Vec<(String, Expression)> {
    let mut keys = BTreeSet::new();
    let read = |section: &Section<'_>| {
        section.allow_only(&["key", "valueExpression"]);
        let key = section.required("key");

        let (domain, path) = key.split_once('/').unwrap_or_default();
        let is_reserved = [".k8s.io", ".kubernetes.io"].iter().any(|end| format!(".{domain}").ends_with(end));
        if path.is_empty() || !api::names::dns1123_subdomain(domain).is_empty() || key != key.to_lowercase() {
            section.error("key", "must be a lower-case path with a domain, such as example.com/team");
        } else if is_reserved {
            section.error("key", "k8s.io, kubernetes.io and their subdomains are reserved");
        } else if !keys.insert(key.clone()) {
            section.error("key", format_args!("{key:?} is listed twice"));
        }

        section.required("valueExpression");
        Some((key, section.expression("valueExpression", "claims", false)?))
    };
    mappings.children("extra").iter().filter_map(read).collect()
}

/// The claims of one token.
struct Claims<'a> {
    json: &'a Value,
    variable: Datum,
    steps: Steps,
}

impl Claims<'_> {
    fn evaluate(&self, expression: &Expression) -> Result<Value, String> {
        expression.evaluate(("claims", &self.variable), &self.steps)?.to_json()
    }

    fn username(&self, mapping: Option<&Mapping>) -> Result<String, String> {
        let mapping = mapping.ok_or("no username mapping is set")?;
        let is_unverified = self.json.get("email_verified").is_some_and(|verified| *verified != true);
        match (mapping, self.text(mapping)?) {
            (_, name) if name.is_empty() => Err("the user name is empty".to_owned()),
            (Mapping::Claim { name, .. }, _) if name == "email" && is_unverified => {
                Err("the email address is not verified".to_owned())
            }
            (Mapping::Claim { prefix, .. }, name) => Ok(format!("{prefix}{name}")),
            (Mapping::Expression(_), name) => Ok(name),
        }
    }

    fn text(&self, mapping: &Mapping) -> Result<String, String> {
        let (value, source) = match mapping {
            Mapping::Claim { name, .. } => (self.json[name.as_str()].clone(), name),
            Mapping::Expression(expression) => (self.evaluate(expression)?, &expression.source),
        };
        value.as_str().map(str::to_owned).ok_or_else(|| format!("'{source}' is missing or not a string"))
    }

    fn texts(&self, expression: &Expression) -> Result<Vec<String>, String> {
        strings(&self.evaluate(expression)?, &expression.source)
    }

    fn groups(&self, mapping: &Mapping) -> Result<Vec<String>, String> {
        match mapping {
            Mapping::Expression(expression) => self.texts(expression),
            // Treating the groups as empty would bypass a rule or webhook that denies one of them.
            Mapping::Claim { name, .. }
                if self.json.get(name).is_none() && self.json["_claim_names"].get(name).is_some() =>
            {
                Err(format!("{name:?} is a distributed claim, which is not supported: put fewer groups in the token"))
            }
            Mapping::Claim { name, prefix } => {
                Ok(strings(&self.json[name.as_str()], name)?.iter().map(|group| format!("{prefix}{group}")).collect())
            }
        }
    }
}

/// Converts null, a string or a list of strings to a list without empty strings.
fn strings(value: &Value, source: &str) -> Result<Vec<String>, String> {
    let items = match value {
        Value::Null => &[],
        Value::Array(items) => items.as_slice(),
        one => std::slice::from_ref(one),
    };

    let texts: Option<Vec<&str>> = items.iter().map(Value::as_str).collect();
    let texts = texts.ok_or_else(|| format!("'{source}' must be a string or a list of strings"))?;
    Ok(texts.into_iter().filter(|text| !text.is_empty()).map(str::to_owned).collect())
}

/// Converts claims as upstream does: every number is a double, and a field can also be selected by its escaped name.
fn datum(value: &Value) -> Datum {
    match value {
        Value::Number(number) => Datum::double(number.as_f64().unwrap_or_default()),
        Value::Array(items) => Datum::list(items.iter().map(datum)),
        Value::Object(fields) => Datum::map(fields.iter().flat_map(|(name, value)| {
            let value = datum(value);
            let escaped = api_cel::names::escaped(name);
            let needs_alias = escaped != name.as_str() && !fields.contains_key(&escaped);
            let alias = needs_alias.then(|| (escaped, value.clone()));
            alias.into_iter().chain([(name.to_string(), value)])
        })),
        other => Datum::json(other),
    }
}
