//! Type-checks a policy's expressions against the kinds that it matches. Failures do not reject the policy; they appear
//! as warnings in its status.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/validating-admission-policy/#type-checking>.

use api_cel::types::Fields;
use api_cel::{Extension, Rule, SchemaType, Type};
use api_json::{Value, json};

use super::super::read::{child, items, text};
use super::super::{KINDS, Kind};
use super::variables::{Variables, declared_type};
use crate::{expression, type_info};

/// Maximum number of kinds that a policy is checked against.
const KINDS_MAX: usize = 10;

/// Bytes of warnings after which no more expressions are checked.
const WARNING_BYTES_MAX: usize = 256 << 10;

/// The type of the objects of one kind.
#[derive(Debug)]
enum Resource {
    BuiltIn(&'static type_info::Type),
    Custom(SchemaType),
}

impl Fields for Resource {
    fn name(&self) -> &str {
        match self {
            Self::BuiltIn(ty) => ty.name,
            Self::Custom(schema) => schema.name(),
        }
    }

    fn field(&self, name: &str) -> Option<Type<'_>> {
        match self {
            Self::BuiltIn(ty) => Fields::field(*ty, name),
            // A policy sees all of the metadata, unlike the rules of a definition.
            Self::Custom(_) if name == "metadata" => {
                type_info::ty("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta").map(|ty| Type::Object(ty))
            }
            Self::Custom(schema) => schema.field(name),
        }
    }
}

impl Resource {
    fn of(kind: &Kind, definition_of: &dyn Fn(&Kind) -> Option<Value>) -> Option<Self> {
        if kind.custom().is_none() {
            return type_info::ty(kind.type_name()).map(Self::BuiltIn);
        }

        let definition = definition_of(kind)?;
        let version = items(&definition, "/spec/versions").iter().find(|version| version["name"] == kind.version())?;
        SchemaType::of(&version["schema"]["openAPIV3Schema"], true).map(Self::Custom)
    }
}

/// Returns the value of `status.typeChecking` if only the built-in kinds are known.
pub(super) fn built_in(policy: &Value) -> Value {
    warnings(policy, KINDS, &|_| None)
}

/// Sets `status.typeChecking` of a ValidatingAdmissionPolicy. `definition_of` returns the CRD of a custom kind.
pub fn check_types(policy: &mut Value, kinds: &[&Kind], definition_of: &dyn Fn(&Kind) -> Option<Value>) {
    let found = warnings(policy, kinds, definition_of);
    if let Some(status) = child(policy, "status") {
        status.insert("typeChecking", found);
    }
}

/// Type-checks a policy's validations against each kind that it matches, and returns `status.typeChecking`.
fn warnings(policy: &Value, kinds: &[&Kind], definition_of: &dyn Fn(&Kind) -> Option<Value>) -> Value {
    let version = text(policy, "/spec/paramKind/apiVersion");
    let name = text(policy, "/spec/paramKind/kind");
    let parameters = kinds.iter().find(|kind| kind.kind() == name && kind.api_version() == version);
    let parameters = parameters.and_then(|kind| Resource::of(kind, definition_of));

    let scope = |kind: &Kind| Some(Scope::new(policy, kind, Resource::of(kind, definition_of)?, parameters.as_ref()));
    let scopes: Vec<Scope<'_>> = matched_kinds(policy, kinds).into_iter().filter_map(scope).collect();

    let mut all_warnings = Vec::new();
    let mut bytes = 0;
    for (index, validation) in items(policy, "/spec/validations").iter().enumerate() {
        for field in ["expression", "messageExpression"] {
            let Some(source) = validation[field].as_str().filter(|_| bytes < WARNING_BYTES_MAX) else { continue };
            let Ok(rule) = Rule::read(source) else { continue };
            let message = |scope: &Scope<'_>| Some(format!("{}: {}\n", scope.kind, scope.check(&rule, source).err()?));
            let warning = scopes.iter().filter_map(message).collect::<Vec<_>>().join("\n");
            bytes += warning.len();
            if !warning.is_empty() {
                all_warnings
                    .push(json!({ "fieldRef": format!("spec.validations[{index}].{field}"), "warning": warning }));
            }
        }
    }

    if all_warnings.is_empty() { json!({}) } else { json!({ "expressionWarnings": all_warnings }) }
}

/// Returns the kinds that the policy's rules match without wildcards.
fn matched_kinds<'a>(policy: &Value, kinds: &[&'a Kind]) -> Vec<&'a Kind> {
    let rules = items(policy, "/spec/matchConstraints/resourceRules");
    let has = |rule: &Value, field: &str, name: &str| items(rule, field).iter().any(|one| one == name);
    let is_named = |kind: &Kind| {
        rules.iter().any(|rule| {
            has(rule, "/apiGroups", kind.group())
                && has(rule, "/apiVersions", kind.version())
                && has(rule, "/resources", kind.plural())
        })
    };

    let mut matched: Vec<_> = kinds.iter().copied().filter(|kind| is_named(kind)).take(KINDS_MAX).collect();
    matched.sort_by_key(|kind| (kind.group(), kind.version(), kind.kind()));
    matched
}

/// The types of the names that a policy's expressions use, for one kind.
struct Scope<'a> {
    kind: String,
    object: Resource,
    parameters: Option<&'a Resource>,
    variables: Variables,
}

impl<'a> Scope<'a> {
    fn new(policy: &Value, kind: &Kind, object: Resource, parameters: Option<&'a Resource>) -> Self {
        let kind = format!("{}/{}, Kind={}", kind.group(), kind.version(), kind.kind());
        let mut scope = Self { kind, object, parameters, variables: Variables::default() };
        for variable in items(policy, "/spec/variables") {
            // As upstream, a variable that does not fit this kind is untyped and causes no warning.
            let source = text(variable, "/expression");
            let ty = Rule::read(source).and_then(|rule| scope.check(&rule, source)).unwrap_or(Type::Any);
            scope.variables.declare(text(variable, "/name"), ty);
        }

        scope
    }

    /// Returns the type that an expression has as a variable.
    fn check(&self, rule: &Rule, source: &str) -> Result<Type<'static>, String> {
        // Later names hide earlier ones.
        let mut known = expression::variables::admission();
        known.extend(["object", "oldObject"].map(|name| (name, Type::Object(&self.object))));
        known.push(("params", self.parameters.map_or(Type::Any, |parameters| Type::Object(parameters))));
        known.push(("variables", Type::Object(&self.variables)));

        rule.check(source, &known, Extension::None).map(|checked| declared_type(&checked.ty))
    }
}
