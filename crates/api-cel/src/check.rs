//! The type checker. Spec: <https://github.com/google/cel-spec/blob/master/doc/langdef.md#gradual-type-checking>.
//!
//! It records the type of each subexpression and the overloads that each call can have. The checks of literals and the cost
//! estimate read those.

mod literals;
mod overloads;
mod unify;

use std::collections::BTreeMap;

use overloads::OVERLOADS;
pub(crate) use overloads::Overload;
use unify::{Bindings, more_general};

use crate::Rule;
use crate::ast::{Binding, CompileError, Comprehension, Element, Expr, Fold, Kind, Name, Selection};
use crate::types::{AUTHORIZER, Type};
use crate::value::{TYPE_NAMES, Value};

/// The language features that only some kinds of expression have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extension {
    /// Only the features that all expressions have.
    None,
    /// `Object{}`, `JSONPatch{}` and `jsonpatch.escapeKey`, for the mutations of a policy.
    Mutation,
    /// `cel.bind`, for device selectors.
    Bind,
}

/// An expression without type errors.
pub struct Checked<'r, 'a> {
    /// The type of its value.
    pub ty: Type<'a>,
    pub(crate) tree: &'r Expr,
    pub(crate) annotations: Annotations<'a>,
}

/// What the checker found out about each subexpression, by its address.
#[derive(Default)]
pub(crate) struct Annotations<'a> {
    types: BTreeMap<*const Expr, Type<'a>>,
    overloads: BTreeMap<*const Expr, Vec<&'static Overload>>,
    bindings: Bindings<'a>,
}

impl<'a> Annotations<'a> {
    pub(crate) fn type_of(&self, expr: &Expr) -> Type<'a> {
        self.types.get(&std::ptr::from_ref(expr)).map_or(Type::Any, |ty| self.bindings.finish(ty))
    }

    /// A call has several overloads if an argument is `dyn`.
    pub(crate) fn overloads_of(&self, expr: &Expr) -> &[&'static Overload] {
        self.overloads.get(&std::ptr::from_ref(expr)).map_or(&[], Vec::as_slice)
    }
}

struct Checker<'r, 'a> {
    scope: Vec<(&'r str, Type<'a>)>,
    extension: Extension,
    annotations: Annotations<'a>,
    errors: Vec<CompileError>,
}

impl Rule {
    /// Checks the expression against the types of its variables. `text` is its source.
    ///
    /// # Errors
    /// The type errors, with their positions.
    pub fn check<'a>(
        &self,
        text: &str,
        variables: &[(&str, Type<'a>)],
        extension: Extension,
    ) -> Result<Checked<'_, 'a>, String> {
        let tree = self.tree.as_ref().map_err(Clone::clone)?;
        let mut checker =
            Checker { scope: variables.to_vec(), extension, annotations: Annotations::default(), errors: Vec::new() };
        checker.check(tree);

        let Checker { annotations, errors, .. } = checker;
        // The checks of literals rely on the types, so they run only if those are sound.
        let errors = if errors.is_empty() { literals::validate(tree, &annotations) } else { errors };
        if !errors.is_empty() {
            return Err(CompileError::render_all(errors, text));
        }

        Ok(Checked { ty: annotations.type_of(tree), tree, annotations })
    }
}

fn mismatch(expected: &Type<'_>, found: &Type<'_>) -> String {
    format!("expected type '{expected}' but found '{found}'")
}

fn undeclared(name: &str) -> String {
    format!("undeclared reference to '{name:.200}' (in container '')")
}

impl<'r, 'a> Checker<'r, 'a> {
    /// Records a type error, and returns the type that stands in for the faulty expression.
    fn report(&mut self, at: usize, message: String) -> Type<'a> {
        if self.errors.len() < CompileError::COUNT_MAX {
            self.errors.push(CompileError::new(at, message));
        }
        Type::Error
    }

    /// Infers and records the type of an expression. Errors are collected in `self.errors`.
    fn check(&mut self, expr: &'r Expr) -> Type<'a> {
        let ty = match &*expr.kind {
            Kind::Literal(Value::Type(name)) if name.starts_with("kubernetes.") => {
                self.report(expr.at, undeclared("kubernetes"))
            }
            Kind::Literal(value) => literals::type_of(value),
            Kind::Ident(name) => self.variable(expr.at, name),
            Kind::Select { operand, field, mode } => self.select(expr.at, operand, field, *mode),
            Kind::Index { operand, index, optional } => {
                self.operator(expr, if *optional { "_[?_]" } else { "_[_]" }, &[operand, index])
            }
            Kind::Not(operand) => self.operator(expr, "!_", &[operand]),
            Kind::Negate(operand) => self.operator(expr, "-_", &[operand]),
            Kind::Binary(operator, left, right) => self.operator(expr, operator.name(), &[left, right]),
            Kind::Logic { operands, .. } => self.logic(operands),
            Kind::Conditional(parts) => self.operator(expr, "_?_:_", &parts.each_ref()),
            Kind::Call { name, is_method, arguments, .. } => self.call(expr, name, *is_method, arguments),
            Kind::List { items, .. } => self.list(items),
            Kind::Map { entries, message: None } => self.map(entries),
            Kind::Map { entries, message: Some(name) } => self.message(expr.at, name, entries),
            Kind::Comprehension(parts) => self.comprehension(expr, parts),
            Kind::Bind { name, value, body, mode } => self.bind(expr, name, [value, body], *mode),
        };

        self.record(expr, &ty)
    }

    fn record(&mut self, expr: &Expr, ty: &Type<'a>) -> Type<'a> {
        let ty = self.annotations.bindings.resolve(ty);
        self.annotations.types.insert(expr, ty.clone());
        ty
    }

    fn variable(&mut self, at: usize, name: &str) -> Type<'a> {
        match self.scope.iter().rev().find(|(known, _)| *known == name) {
            Some((_, ty)) => ty.clone(),
            None if TYPE_NAMES.contains(&name) => Type::Meta(overloads::parse(name).into()),
            None => self.report(at, undeclared(name)),
        }
    }

    fn select(&mut self, at: usize, operand: &'r Expr, field: &str, mode: Selection) -> Type<'a> {
        let operand = self.check(operand);
        self.member(at, &operand, field, mode)
    }

    /// The type of `operand.field`. A selection from an optional is itself optional.
    fn member(&mut self, at: usize, operand: &Type<'a>, field: &str, mode: Selection) -> Type<'a> {
        let (operand, was_optional) =
            if let Type::Optional(inner) = operand { (&**inner, true) } else { (operand, false) };
        let field_type = match operand {
            Type::Map(_, value) => Some(Type::clone(value)),
            Type::Object(object) => object.field(field),
            Type::Named(name) if !name.starts_with("net.") => field_of_named(name, field),
            _ if self.is_dyn(operand) => Some(Type::Any),
            _ => Some(self.report(at, format!("type '{operand}' does not support field selection"))),
        };
        let field_type = field_type.unwrap_or_else(|| self.report(at, format!("undefined field '{field:.200}'")));

        match mode {
            Selection::Presence => Type::Bool,
            Selection::Plain if !was_optional => field_type,
            _ => Type::optional(field_type),
        }
    }

    /// Whether nothing is known about a type. An unknown type variable becomes `dyn`.
    fn is_dyn(&mut self, ty: &Type<'a>) -> bool {
        matches!(ty, Type::Any | Type::Error | Type::Variable(_)) && self.fits(&Type::Any, ty)
    }

    fn fits(&mut self, given: &Type<'a>, expected: &Type<'a>) -> bool {
        self.annotations.bindings.unify(std::slice::from_ref(given), std::slice::from_ref(expected))
    }

    fn operator(&mut self, expr: &Expr, name: &str, operands: &[&'r Expr]) -> Type<'a> {
        let mut types = Vec::new();
        for operand in operands {
            types.push(self.check(operand));
        }
        self.apply(expr, name, false, &types)
    }

    fn call(&mut self, expr: &Expr, name: &str, is_method: bool, arguments: &'r [Expr]) -> Type<'a> {
        let mut types = Vec::new();
        for argument in arguments {
            types.push(self.check(argument));
        }
        self.apply(expr, name, is_method, &types)
    }

    /// Finds the overloads that accept the arguments. The result is `dyn` if their results differ.
    fn apply(&mut self, expr: &Expr, name: &str, is_method: bool, arguments: &[Type<'a>]) -> Type<'a> {
        let is_available = name != "jsonpatch.escapeKey" || self.extension == Extension::Mutation;
        let Some(overloads) = OVERLOADS.get(name).filter(|_| is_available) else {
            return self.report(expr.at, undeclared(name));
        };

        let bindings = &mut self.annotations.bindings;
        let mut matching = Vec::new();
        let mut result = None;
        for overload in overloads
            .iter()
            .filter(|overload| overload.is_method == is_method && overload.parameters.len() == arguments.len())
        {
            // Each attempt gets fresh type variables for the `A` and `B` of the signature.
            let mut variables = [None, None];
            let mut instantiate = |ty| instantiate(ty, &mut variables, bindings);
            let parameters: Vec<_> = overload.parameters.iter().map(&mut instantiate).collect();
            let returned = instantiate(&overload.result);
            if bindings.unify(arguments, &parameters) {
                let returned = bindings.resolve(&returned);
                result = Some(if result.is_none_or(|earlier| earlier == returned) { returned } else { Type::Any });
                matching.push(overload);
            }
        }

        self.annotations.overloads.insert(expr, matching);
        result.unwrap_or_else(|| {
            let names = arguments.iter().take(16).map(|ty| self.annotations.bindings.finish(ty).to_string());
            let mut names: Vec<String> = names.collect();
            let receiver = if is_method { names.remove(0) + "." } else { String::new() };
            let signature = format!("{receiver}({})", names.join(", "));
            self.report(expr.at, format!("found no matching overload for '{name}' applied to '{signature}'"))
        })
    }

    fn logic(&mut self, operands: &'r [Expr]) -> Type<'a> {
        let mut result = Type::Bool;
        for operand in operands {
            let found = self.check(operand);
            if !self.fits(&found, &Type::Bool) {
                result = self.report(operand.at, mismatch(&Type::Bool, &found));
            }
        }
        result
    }

    /// The type that an item or a map value contributes.
    fn element(&mut self, element: &'r Element) -> Type<'a> {
        match self.check(&element.value) {
            found if !element.optional => found,
            Type::Optional(inner) => Type::clone(&inner),
            found @ (Type::Any | Type::Error) => found,
            found => self.report(element.value.at, mismatch(&Type::optional(found.clone()), &found)),
        }
    }

    /// Merges the type of an element into that of the previous ones.
    fn merge(&mut self, merged: &mut Option<Type<'a>>, next: Type<'a>) {
        *merged = Some(match merged.take() {
            None => next,
            Some(previous) if self.fits(&previous, &next) => more_general(&previous, &next).clone(),
            Some(_) => Type::Any,
        });
    }

    fn or_unknown(&mut self, merged: Option<Type<'a>>) -> Type<'a> {
        merged.unwrap_or_else(|| self.annotations.bindings.new_variable())
    }

    fn list(&mut self, items: &'r [Element]) -> Type<'a> {
        let mut merged = None;
        for item in items {
            let item = self.element(item);
            self.merge(&mut merged, item);
        }
        Type::list(self.or_unknown(merged))
    }

    fn map(&mut self, entries: &'r [(Expr, Element)]) -> Type<'a> {
        let mut keys = None;
        let mut values = None;
        for (key, value) in entries {
            let key = self.check(key);
            let value = self.element(value);
            self.merge(&mut keys, key);
            self.merge(&mut values, value);
        }
        Type::map(self.or_unknown(keys), self.or_unknown(values))
    }

    /// Checks the fields of a message literal such as `JSONPatch{op: "add"}`. Only mutations may build one.
    fn message(&mut self, at: usize, name: &Name, entries: &'r [(Expr, Element)]) -> Type<'a> {
        if self.extension != Extension::Mutation {
            return self.report(at, undeclared(name));
        }

        let message = Type::Named(name.clone());
        for (key, value) in entries {
            let field = key.as_text().unwrap_or_default();
            let found = self.element(value);
            let expected = self.member(key.at, &message, field, Selection::Plain);
            if !self.fits(&expected, &found) {
                let why = format!("expected type of field '{field}' is '{expected}' but provided type is '{found}'");
                self.report(key.at, why);
            }
        }

        message
    }

    /// The type of `cel.bind`, `optMap` or `optFlatMap`, each of which gives `value` a name inside `body`.
    fn bind(&mut self, expr: &Expr, name: &'r str, [value, body]: [&'r Expr; 2], mode: Binding) -> Type<'a> {
        let mut value = self.check(value);
        if mode != Binding::Plain {
            value = self.apply(expr, "value", true, &[value]);
        } else if self.extension != Extension::Bind {
            self.report(expr.at, undeclared("cel.bind"));
        }

        self.scope.push((name, value));
        let body = self.check(body);
        self.scope.pop();

        match mode {
            Binding::Plain => body,
            Binding::OptMap => Type::optional(body),
            Binding::OptFlatMap => {
                let none = Type::optional(self.or_unknown(None));
                self.apply(expr, "_?_:_", false, &[Type::Bool, body, none])
            }
        }
    }

    fn comprehension(&mut self, expr: &Expr, parts: &'r Comprehension) -> Type<'a> {
        let range = self.check(&parts.range);

        let outer = self.scope.len();
        let first = self.declare_loop_variables(parts, &range);
        let filter = parts.filter.as_ref().map(|filter| self.check(filter));
        let body = self.check(&parts.body);
        self.scope.truncate(outer);

        self.fold(expr, parts, [range, first, body], filter)
    }

    /// Brings a comprehension's variables into scope, and returns the type of the first. The caller removes them.
    fn declare_loop_variables(&mut self, parts: &'r Comprehension, range: &Type<'a>) -> Type<'a> {
        let (first, second) = match range {
            Type::List(item) if parts.second.is_some() => (Type::Int, Type::clone(item)),
            Type::List(item) => (Type::clone(item), Type::Null),
            Type::Map(key, value) => (Type::clone(key), Type::clone(value)),
            _ if self.is_dyn(range) => (Type::Any, Type::Any),
            _ => {
                let allowed = "(must be list, map, or dynamic)";
                let why = format!("expression of type '{range}' cannot be range of a comprehension {allowed}");
                (self.report(parts.range.at, why), Type::Error)
            }
        };

        if parts.second.as_ref() == Some(&parts.first) {
            self.report(parts.body.at, format!("duplicate variable name: {:.200}", parts.first));
        }

        self.scope.push((&parts.first, first.clone()));
        self.scope.extend(parts.second.as_deref().map(|name| (name, second)));
        first
    }

    /// The type of a comprehension. Errors name the operators that upstream expands the macro to.
    fn fold(
        &mut self,
        expr: &Expr,
        parts: &Comprehension,
        [range, first, body]: [Type<'a>; 3],
        filter: Option<Type<'a>>,
    ) -> Type<'a> {
        let result = match parts.fold {
            Fold::All | Fold::Exists => {
                if !self.fits(&body, &Type::Bool) {
                    self.report(parts.body.at, mismatch(&Type::Bool, &body));
                }
                Type::Bool
            }
            Fold::ExistsOne => {
                self.apply(expr, "_?_:_", false, &[body, Type::Int, Type::Int]);
                Type::Bool
            }
            Fold::List => Type::list(body),
            Fold::Map => Type::map(first, body),
            Fold::MapEntries => {
                let empty = self.map(&[]);
                self.apply(expr, "cel.@mapInsert", false, &[empty, body])
            }
            Fold::SortBy => self.apply(expr, "@sortByAssociatedKeys", true, &[range, Type::list(body)]),
        };

        if let Some(filter) = filter {
            self.apply(expr, "_?_:_", false, &[filter, result.clone(), result.clone()]);
        }

        result
    }
}

/// A type of a signature, with new variables in place of `A` and `B`.
fn instantiate<'a>(ty: &Type<'a>, variables: &mut [Option<Type<'a>>; 2], bindings: &mut Bindings<'a>) -> Type<'a> {
    match ty {
        Type::Variable(index) => variables[*index].get_or_insert_with(|| bindings.new_variable()).clone(),
        _ => ty.map_parameters(|part| instantiate(part, variables, bindings)),
    }
}

/// The type of a field of a type that has no schema here, or `None` if it has no such field.
fn field_of_named(name: &str, field: &str) -> Option<Type<'static>> {
    match (name, field) {
        (AUTHORIZER, "requestResource") => Some(overloads::parse("authorization.ResourceCheck")),
        ("JSONPatch", "op" | "path" | "from") => Some(Type::Text),
        ("JSONPatch", "value") => Some(Type::Any),
        _ => name.starts_with("Object").then_some(Type::Any),
    }
}

#[cfg(test)]
mod tests;
