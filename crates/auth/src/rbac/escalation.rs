//! Privilege escalation prevention: a user can grant only permissions that the user holds.
//!
//! See
//! <https://kubernetes.io/docs/reference/access-authn-authz/rbac/#privilege-escalation-prevention-and-bootstrapping>.

use std::collections::{BTreeMap, BTreeSet};

use api::meta;
use api_json::Value;
use api_views::RoleBinding;

use super::index::role_not_found;
use super::rule::quoted;
use super::{GROUP, RbacIndex, Rule};
use crate::user::MASTERS;
use crate::{Attributes, Authorizer, User};

/// Bytes that the rules of a role may take when they are expanded to one rule per verb, group, resource and name.
const EXPANDED_BYTES_MAX: usize = 32 << 20;

/// Bytes of an expanded rule besides its names.
const ATOM_BYTES: usize = 320;

/// Names that may be compared between the expanded rules and the rules that the user holds.
const COMPARISONS_MAX: usize = 200_000_000;

/// The reason that a role or binding may not be written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EscalationError {
    /// 403. The text follows `<resource> "<name>" is forbidden: `.
    #[error("{0}")]
    Forbidden(String),
    /// 404: the binding's role does not exist, and the user lacks the `bind` permission for it.
    #[error("{}", role_not_found(kind, name))]
    NoRole {
        /// The role's kind.
        kind: String,
        /// The role's name.
        name: String,
    },
}

/// Checks that `user` may write this Role or ClusterRole. `old` is the previous object. `name` is the one in the
/// request's path, so a permission to escalate that names roles does not apply to a POST.
///
/// # Errors
/// [`EscalationError::Forbidden`] if it grants more than the user holds and the user lacks the `escalate` permission.
pub fn check_role(
    index: &RbacIndex,
    authorizer: &dyn Authorizer,
    user: &User,
    name: &str,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), EscalationError> {
    if is_garbage_collection(new, old) || user.is_in(MASTERS) {
        return Ok(());
    }

    let namespace = meta::namespace(new);
    let resource = if meta::kind(new) == "ClusterRole" { "clusterroles" } else { "roles" };
    if authorizer.authorize(&Attributes::resource(user, "escalate", GROUP, resource, namespace, name)).is_allowed() {
        return Ok(());
    }

    // An aggregation rule can select any permission. Removing one counts too, because the role would then keep
    // permissions that are later taken from its sources.
    let is_aggregated = |role: &Value| empty_is_absent(role.get("aggregationRule")).is_some();
    if is_aggregated(new) || old.is_some_and(is_aggregated) {
        confirm_held(index, user, namespace, &everything()).map_err(|_| {
            EscalationError::Forbidden("must have cluster-admin privileges to use an aggregationRule".to_owned())
        })?;
    }

    confirm_held(index, user, namespace, &Rule::of_role(new))
}

/// Checks that `user` may write this RoleBinding or ClusterRoleBinding. `old` is the previous object.
///
/// # Errors
/// [`EscalationError`] if it grants more than the user holds and the user lacks the `bind` permission for the role.
pub fn check_binding(
    index: &RbacIndex,
    authorizer: &dyn Authorizer,
    user: &User,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), EscalationError> {
    if is_garbage_collection(new, old) || user.is_in(MASTERS) {
        return Ok(());
    }

    let role_ref = RoleBinding::of(new).role_ref();
    let kind = role_ref.kind();
    let name = role_ref.name();
    let namespace = meta::namespace(new);
    let resource = if kind == "ClusterRole" { "clusterroles" } else { "roles" };
    if authorizer.authorize(&Attributes::resource(user, "bind", GROUP, resource, namespace, name)).is_allowed() {
        return Ok(());
    }
    match index.rules(kind, namespace, name) {
        Some(rules) => confirm_held(index, user, namespace, rules),
        None => Err(EscalationError::NoRole { kind: kind.to_owned(), name: name.to_owned() }),
    }
}

/// Returns whether an update changes at most the owners and finalizers, as the garbage collector does. Labels and
/// annotations count, because they decide which roles aggregate a role and whether it is reconciled.
fn is_garbage_collection(new: &Value, old: Option<&Value>) -> bool {
    let Some(old) = old else { return false };
    let is_unchanged = |key: &&str| empty_is_absent(old.get(*key)) == empty_is_absent(new.get(*key));

    ["rules", "aggregationRule", "roleRef", "subjects"].iter().all(is_unchanged)
        && meta::labels(old).eq(meta::labels(new))
        && meta::annotations(old).eq(meta::annotations(new))
        && meta::text(old, "generateName") == meta::text(new, "generateName")
}

/// Treats null and an empty list as an absent field.
fn empty_is_absent(value: Option<&Value>) -> Option<&Value> {
    value.filter(|value| !value.is_null() && value.as_array().is_none_or(|list| !list.is_empty()))
}

/// Returns the rules that grant every permission.
fn everything() -> [Rule; 2] {
    let all = || vec!["*".to_owned()];
    let resources = Rule { verbs: all(), api_groups: all(), resources: all(), ..Rule::default() };
    [resources, Rule { verbs: all(), non_resource_urls: all(), ..Rule::default() }]
}

/// Checks that the user holds every permission in `granted`. Each rule is expanded into atoms, which have one verb and
/// one target, and some rule of the user must cover each atom.
fn confirm_held(index: &RbacIndex, user: &User, namespace: &str, granted: &[Rule]) -> Result<(), EscalationError> {
    let (held, errors) = index.rules_for(user, namespace);
    let held_names: usize = held.iter().map(|rule| lists(rule).map(<[String]>::len).iter().sum::<usize>()).sum();
    let (atoms, bytes) = expansion(granted);
    if bytes > EXPANDED_BYTES_MAX || atoms.saturating_mul(held_names) > COMPARISONS_MAX {
        return Err(EscalationError::Forbidden(format!(
            "the role grants {atoms} combinations of verb, group, resource and name, too many to check for privilege \
             escalation; split the role, or use an account with the escalate and bind permissions"
        )));
    }
    let is_missing = |atom: &Rule| !held.iter().any(|rule| rule.covers(atom));
    let missing: Vec<Rule> = granted.iter().flat_map(Rule::atoms).filter(is_missing).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let lines: BTreeSet<String> = merged(missing).iter().map(Rule::compact).collect();
    let lines: Vec<String> = lines.into_iter().collect();
    let name = api::gotext::quote(&user.name);
    let groups = quoted(&user.groups);
    let resolution = match errors.is_empty() {
        true => String::new(),
        false => format!("; resolution errors: [{}]", errors.join(" ")),
    };
    Err(EscalationError::Forbidden(format!(
        "user {name} (groups={groups}) is attempting to grant RBAC permissions not currently held:\n{}{resolution}",
        lines.join("\n")
    )))
}

fn lists(rule: &Rule) -> [&[String]; 5] {
    [&rule.verbs, &rule.api_groups, &rule.resources, &rule.resource_names, &rule.non_resource_urls]
}

/// Upper bounds of the number of [`Rule::atoms`] and of their bytes, computed without expanding the rules.
fn expansion(rules: &[Rule]) -> (usize, usize) {
    rules.iter().fold((0, 0), |(atoms, bytes): (usize, usize), rule| {
        let [verbs, groups, resources, names, urls] = lists(rule).map(<[String]>::len);
        let count =
            groups.saturating_mul(resources).saturating_mul(names.max(1)).saturating_add(urls).saturating_mul(verbs);
        let longest = lists(rule).map(|list| list.iter().map(String::len).max().unwrap_or(0));
        let size = ATOM_BYTES + longest.iter().sum::<usize>();
        (atoms.saturating_add(count), bytes.saturating_add(count.saturating_mul(size)))
    })
}

/// Merges rules that differ only in their verbs.
fn merged(atoms: Vec<Rule>) -> Vec<Rule> {
    // Each verb with the position of its first occurrence, which is the order in the message.
    let mut by_target: BTreeMap<Rule, BTreeMap<String, usize>> = BTreeMap::new();
    let mut rest = Vec::new();
    for atom in atoms {
        if atom.resources.is_empty() {
            rest.push(atom);
            continue;
        }
        let verbs = atom.verbs.clone();
        let known = by_target.entry(Rule { verbs: Vec::new(), ..atom }).or_default();
        for verb in verbs {
            let position = known.len();
            known.entry(verb).or_insert(position);
        }
    }
    rest.extend(by_target.into_iter().map(|(target, verbs)| {
        let ordered: BTreeMap<usize, String> = verbs.into_iter().map(|(verb, position)| (position, verb)).collect();
        Rule { verbs: ordered.into_values().collect(), ..target }
    }));
    rest
}
