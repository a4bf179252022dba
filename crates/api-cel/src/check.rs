//! Finds the type of an expression and estimates its worst-case cost.
//!
//! The checker is more lenient than upstream's: it does not check most function arguments, which fail at run time
//! instead. See <https://kubernetes.io/docs/reference/using-api/cel/#estimated-cost-limits>.

use crate::ast::{Binding, CompileError, Comprehension, Element, Expr, Fold, Kind, Operator, Selection};
use crate::estimate::{self, traversal};
use crate::library::Function;
use crate::types::Type;
use crate::value::{TYPE_NAMES, Value};
use crate::{Rule, regexp};

/// Upstream's cost for creating a list and a map.
const LIST_COST: u64 = 10;
const MAP_COST: u64 = 30;

/// Methods that only strings have.
const STRING_METHODS: &[&str] = &[
    "charAt",
    "endsWith",
    "find",
    "findAll",
    "lowerAscii",
    "matches",
    "replace",
    "split",
    "startsWith",
    "substring",
    "trim",
    "upperAscii",
];

/// The result of checking an expression.
#[derive(Clone, Debug)]
pub struct CheckResult<'a> {
    /// The type of its value.
    pub ty: Type<'a>,
    /// Its estimated worst-case cost.
    pub cost: u64,
}

type Checked<T> = Result<T, CompileError>;

struct Checker<'e, 'a> {
    scope: Vec<(&'e str, Type<'a>)>,
    cost: u64,
}

impl Rule {
    /// Checks the expression against the types of its variables. `text` is its source.
    ///
    /// # Errors
    /// The first type error, with its position.
    pub fn check<'a>(&self, text: &str, variables: &[(&str, Type<'a>)]) -> Result<CheckResult<'a>, String> {
        let mut checker = Checker { scope: variables.to_vec(), cost: 0 };
        let is = checker.check(self.tree.as_ref().map_err(Clone::clone)?).map_err(|error| error.render(text))?;
        Ok(CheckResult { ty: if is.is_dyn() { Type::Any } else { is }, cost: checker.cost })
    }
}

fn undeclared(at: usize, name: &str) -> CompileError {
    CompileError::new(at, format!("undeclared reference to '{name}' (in container '')"))
}

fn no_overload(at: usize, name: &str, is_method: bool, types: &[Type<'_>]) -> CompileError {
    let mut types: Vec<String> = types.iter().take(8).map(ToString::to_string).collect();
    let receiver = if is_method { types.remove(0) + "." } else { String::new() };
    CompileError::new(
        at,
        format!("found no matching overload for '{name}' applied to '{receiver}({})'", types.join(", ")),
    )
}

fn is_bool(of: &Type<'_>) -> bool {
    of.is_dyn() || matches!(of, Type::Bool)
}

impl<'e, 'a> Checker<'e, 'a> {
    fn spend(&mut self, units: u64) {
        self.cost = self.cost.saturating_add(units);
    }

    fn check(&mut self, expr: &'e Expr) -> Checked<Type<'a>> {
        let at = expr.at;
        match &*expr.kind {
            Kind::Literal(value) => Ok(self.literal(value)),
            Kind::Ident(name) => self.variable(at, name),
            Kind::Select { operand, field, mode } => self.select(at, operand, field, *mode),
            Kind::Index { operand, index, optional } => self.index(at, operand, index, *optional),
            Kind::Not(operand) => self.unary(at, "!_", operand),
            Kind::Negate(operand) => self.unary(at, "-_", operand),
            Kind::Binary(operator, left, right) => self.binary(at, *operator, left, right),
            Kind::Logic { decisive, operands } => self.logic(at, *decisive, operands),
            Kind::Conditional(parts) => self.conditional(at, parts),
            Kind::Call { name, function, is_method, arguments } => {
                self.call(at, name, *function, *is_method, arguments)
            }
            Kind::List(items) => self.list(items),
            Kind::Map(entries) => self.map(entries),
            Kind::Comprehension(parts) => self.comprehension(parts),
            Kind::Bind { name, value, body, mode } => self.bind(name, value, body, *mode),
        }
    }

    fn check_all(&mut self, all: &'e [Expr]) -> Checked<Vec<Type<'a>>> {
        let mut types = Vec::new();
        for expr in all {
            types.push(self.check(expr)?);
        }
        Ok(types)
    }

    /// The type and the cost of an expression, which is not added to the total.
    fn check_separately(&mut self, expr: &'e Expr) -> Checked<(Type<'a>, u64)> {
        let before = std::mem::take(&mut self.cost);
        let found = self.check(expr)?;
        Ok((found, std::mem::replace(&mut self.cost, before)))
    }

    fn literal(&mut self, value: &Value) -> Type<'a> {
        match value {
            Value::Null => Type::Null,
            Value::Bool(_) => Type::Bool,
            Value::Int(_) => Type::Int,
            Value::Uint(_) => Type::Uint,
            Value::Double(_) => Type::Double,
            Value::String(text) => Type::Text(text.chars().count() as u64),
            Value::Bytes(bytes) => Type::Bytes(bytes.len() as u64),
            Value::List(list) => {
                self.spend(LIST_COST);
                let item = list.items.iter().map(|item| self.literal(item)).reduce(|all, item| all.or(&item));
                Type::list(item.unwrap_or(Type::Sized(0)), list.items.len() as u64)
            }
            _ => Type::Sized(1),
        }
    }

    fn variable(&mut self, at: usize, name: &str) -> Checked<Type<'a>> {
        self.spend(1);
        match self.scope.iter().rev().find(|(known, _)| *known == name) {
            Some((_, is)) => Ok(is.clone()),
            None if TYPE_NAMES.contains(&name) => Ok(Type::Sized(1)),
            None => Err(undeclared(at, name)),
        }
    }

    fn select(&mut self, at: usize, operand: &'e Expr, field: &str, mode: Selection) -> Checked<Type<'a>> {
        let of = self.check(operand)?;
        self.spend((mode != Selection::Presence && !of.is_dyn()).into());
        member(&of, field, mode).map_err(|message| CompileError::new(at, message))
    }

    fn index(&mut self, at: usize, operand: &'e Expr, index: &'e Expr, optional: bool) -> Checked<Type<'a>> {
        let types = [self.check(operand)?, self.check(index)?];
        self.spend(1);
        item(&types[0], optional).ok_or_else(|| no_overload(at, "_[_]", false, &types))
    }

    fn unary(&mut self, at: usize, name: &str, operand: &'e Expr) -> Checked<Type<'a>> {
        let of = self.check(operand)?;
        self.spend(1);
        match name {
            "!_" if is_bool(&of) => Ok(Type::Bool),
            "-_" if of.is_dyn() || of.is_number() || matches!(of, Type::Duration) => Ok(of),
            _ => Err(no_overload(at, name, false, &[of])),
        }
    }

    fn binary(&mut self, at: usize, operator: Operator, left: &'e Expr, right: &'e Expr) -> Checked<Type<'a>> {
        let types = [self.check(left)?, self.check(right)?];
        self.spend(operator_cost(operator, &types, [left, right]));
        operator_result(operator, &types).ok_or_else(|| no_overload(at, operator.name(), false, &types))
    }

    fn logic(&mut self, at: usize, decisive: bool, operands: &'e [Expr]) -> Checked<Type<'a>> {
        let types = self.check_all(operands)?;
        match types.windows(2).find(|pair| !pair.iter().all(is_bool)) {
            Some(pair) => Err(no_overload(at, if decisive { "_||_" } else { "_&&_" }, false, pair)),
            None => Ok(Type::Bool),
        }
    }

    fn conditional(&mut self, at: usize, [condition, then, otherwise]: &'e [Expr; 3]) -> Checked<Type<'a>> {
        let (condition, then, otherwise) =
            (self.check(condition)?, self.check_separately(then)?, self.check_separately(otherwise)?);
        self.spend(then.1.max(otherwise.1));
        if !is_bool(&condition) {
            return Err(no_overload(at, "_?_:_", false, &[condition, then.0, otherwise.0]));
        }
        Ok(then.0.or(&otherwise.0))
    }

    fn call(
        &mut self,
        at: usize,
        name: &str,
        function: Option<&Function>,
        is_method: bool,
        arguments: &'e [Expr],
    ) -> Checked<Type<'a>> {
        let function = function.ok_or_else(|| undeclared(at, name))?;
        let types = self.check_all(arguments)?;
        check_arguments(at, name, is_method, &types, arguments)?;
        self.spend(estimate::call_cost(name, &types));
        Ok(estimate::result(name, function.returns, &types, arguments))
    }

    /// Checks an item or a map value, and merges its type into that of the previous ones.
    fn element(&mut self, element: &'e Element, merged: &mut Option<Type<'a>>) -> Checked<()> {
        let found = self.check(&element.value)?;
        let found = found.inner().filter(|_| element.optional).unwrap_or(&found);
        *merged = Some(merged.as_ref().map_or_else(|| found.clone(), |merged| merged.or(found)));
        Ok(())
    }

    fn list(&mut self, items: &'e [Element]) -> Checked<Type<'a>> {
        self.spend(LIST_COST);
        let mut merged = None;
        for item in items {
            self.element(item, &mut merged)?;
        }
        Ok(Type::list(merged.unwrap_or(Type::Sized(0)), items.len() as u64))
    }

    fn map(&mut self, entries: &'e [(Expr, Element)]) -> Checked<Type<'a>> {
        self.spend(MAP_COST);
        let (mut merged, mut has_string_keys) = (None, true);
        for (key, value) in entries {
            has_string_keys &= matches!(self.check(key)?, Type::Text(_));
            self.element(value, &mut merged)?;
        }
        // `Type::Map` implies string keys.
        let size = entries.len() as u64;
        Ok(if has_string_keys { Type::map(merged.unwrap_or(Type::Sized(0)), size) } else { Type::Sized(size) })
    }

    fn bind(&mut self, name: &'e str, value: &'e Expr, body: &'e Expr, mode: Binding) -> Checked<Type<'a>> {
        let value = self.check(value)?;
        self.spend(LIST_COST);
        self.scope.push((name, value.inner().filter(|_| mode != Binding::Plain).unwrap_or(&value).clone()));
        let found = self.check(body)?;
        self.scope.pop();
        Ok(if mode == Binding::OptMap { Type::optional(found) } else { found })
    }

    fn comprehension(&mut self, parts: &'e Comprehension) -> Checked<Type<'a>> {
        let range = self.check(&parts.range)?;
        self.iterate(parts, &range)
    }

    fn iterate(&mut self, parts: &'e Comprehension, range: &Type<'a>) -> Checked<Type<'a>> {
        let outer = self.scope.len();
        let (first, second) = loop_variables(parts, range)?;
        self.scope.push((&parts.first, first));
        self.scope.extend(parts.second.as_deref().map(|name| (name, second)));
        let filter = parts.filter.as_ref().map(|filter| self.check_separately(filter)).transpose()?;
        let (body, body_cost) = self.check_separately(&parts.body)?;
        self.scope.truncate(outer);
        let (result, once, each) = fold_result(parts.fold, range, body);
        let each = body_cost.saturating_add(filter.map_or(0, |(_, cost)| cost)).saturating_add(each);
        self.spend(each.saturating_mul(range.size()).saturating_add(once));
        Ok(result)
    }
}

fn loop_variables<'a>(parts: &Comprehension, range: &Type<'a>) -> Checked<(Type<'a>, Type<'a>)> {
    Ok(match range {
        Type::List(item, _) if parts.second.is_some() => (Type::Int, Type::clone(item)),
        Type::List(item, _) => (Type::clone(item), Type::Null),
        // A schema cannot limit the length of a key, and upstream counts it as zero.
        Type::Map(value, _) => (Type::Text(0), Type::clone(value)),
        Type::Any | Type::Sized(_) | Type::Object(_) | Type::Optional(_) => {
            (Type::Sized(range.size()), Type::Sized(range.size()))
        }
        other => {
            let message = format!(
                "expression of type '{other}' cannot be range of a comprehension (must be list, map, or dynamic)"
            );
            return Err(CompileError::new(parts.range.at, message));
        }
    })
}

/// The type of a comprehension, and what upstream's expansion of the macro costs: once, and in each iteration.
fn fold_result<'a>(fold: Fold, range: &Type<'a>, body: Type<'a>) -> (Type<'a>, u64, u64) {
    match fold {
        Fold::All => (Type::Bool, 1, 3),
        Fold::Exists => (Type::Bool, 1, 4),
        Fold::ExistsOne => (Type::Bool, 2, 2),
        Fold::List => (Type::list(body, range.size()), LIST_COST + 1, LIST_COST + 2),
        Fold::SortBy => (range.clone(), LIST_COST + 1, LIST_COST + 2),
        Fold::Map if matches!(range, Type::Map(..)) => (Type::map(body, range.size()), MAP_COST + 1, 3),
        Fold::Map | Fold::MapEntries => (Type::Sized(range.size()), MAP_COST + 1, 2),
    }
}

fn check_arguments(at: usize, name: &str, is_method: bool, types: &[Type<'_>], arguments: &[Expr]) -> Checked<()> {
    let first = types.first().unwrap_or(&Type::Any);
    let needs_string = is_method && STRING_METHODS.contains(&name) && !first.agrees(&Type::TEXT);
    let has_no_size = name == "size" && (first.is_number() || matches!(first, Type::Bool | Type::Null));
    if needs_string || has_no_size {
        return Err(no_overload(at, name, is_method, types));
    }
    if let ("matches" | "find" | "findAll", [_, pattern, ..]) = (name, arguments)
        && let Kind::Literal(Value::String(text)) = &*pattern.kind
    {
        regexp::validate(text).map_err(|why| CompileError::new(pattern.at, why))?;
    }
    Ok(())
}

/// The type inside an optional, and whether there was one.
fn unwrap_optional<'t, 'a>(of: &'t Type<'a>) -> (&'t Type<'a>, bool) {
    if let Type::Optional(inner) = of { (inner, true) } else { (of, false) }
}

fn member<'a>(of: &Type<'a>, name: &str, mode: Selection) -> Result<Type<'a>, String> {
    let (of, was_optional) = unwrap_optional(of);
    let found = match of {
        Type::Any | Type::Sized(_) => of.clone(),
        Type::Map(values, _) => Type::clone(values),
        Type::Object(object) => object.field(name).ok_or_else(|| format!("undefined field '{name}'"))?,
        other => return Err(format!("type '{other}' does not support field selection")),
    };
    Ok(match mode {
        Selection::Presence => Type::Bool,
        Selection::Plain if !was_optional => found,
        _ => Type::optional(found),
    })
}

fn item<'a>(of: &Type<'a>, optional: bool) -> Option<Type<'a>> {
    let (of, was_optional) = unwrap_optional(of);
    let found = match of {
        Type::List(item, _) | Type::Map(item, _) => Type::clone(item),
        Type::Any | Type::Sized(_) | Type::Object(_) => Type::Sized(of.size()),
        _ => return None,
    };
    Some(if optional || was_optional { Type::optional(found) } else { found })
}

fn operator_cost(operator: Operator, types: &[Type<'_>; 2], operands: [&Expr; 2]) -> u64 {
    let [left, right] = types;
    let is_text = |of: &Type<'_>| of.is_dyn() || matches!(of, Type::Text(_) | Type::Bytes(_));
    // Upstream takes the size of a number or boolean in a schema as zero, so comparing one is free.
    let is_scalar_field = |(of, expr): (&Type<'_>, &Expr)| {
        let is_path =
            matches!(*expr.kind, Kind::Ident(_) | Kind::Select { mode: Selection::Plain, .. } | Kind::Index { .. });
        is_path && (of.is_number() || matches!(of, Type::Bool))
    };
    match operator {
        Operator::Equal | Operator::NotEqual if types.iter().zip(operands).any(is_scalar_field) => 0,
        Operator::Equal | Operator::NotEqual => traversal(left.size().min(right.size())),
        Operator::In if matches!(right, Type::List(..)) => right.size(),
        Operator::In => 1,
        _ if !types.iter().all(is_text) => 1,
        Operator::Add => traversal(left.size().saturating_add(right.size())),
        Operator::Subtract | Operator::Multiply | Operator::Divide | Operator::Remainder => 1,
        _ => traversal(left.size().min(right.size())),
    }
}

fn operator_result<'a>(operator: Operator, [left, right]: &[Type<'a>; 2]) -> Option<Type<'a>> {
    use Operator::{Add, Divide, Equal, In, Multiply, NotEqual, Remainder, Subtract};
    let (known, agree) = (if left.is_dyn() { right } else { left }, left.agrees(right));
    let sum = left.size().saturating_add(right.size());
    match (operator, left, right) {
        (Equal | NotEqual, ..) => agree.then_some(Type::Bool),
        (In, _, Type::List(item, _)) => left.agrees(item).then_some(Type::Bool),
        (In, ..) => (right.is_dyn() || matches!(right, Type::Map(..))).then_some(Type::Bool),
        (Add, Type::List(..), Type::List(..)) => left.or(right).inner().map(|item| Type::list(item.clone(), sum)),
        (Add | Subtract, Type::Time, Type::Duration) | (Add, Type::Duration, Type::Time) => Some(Type::Time),
        (Subtract, Type::Time, Type::Time) => Some(Type::Duration),
        (Add | Subtract | Multiply | Divide | Remainder, ..) => match (operator, known) {
            _ if !agree => None,
            (_, Type::Int | Type::Uint | Type::Double) => Some(known.clone()),
            (Add | Subtract, Type::Duration) if !left.is_dyn() && !right.is_dyn() => Some(Type::Duration),
            (Add | Subtract, Type::Duration | Type::Time) if left.is_dyn() || right.is_dyn() => Some(Type::Sized(1)),
            (Add, Type::Text(_)) => Some(Type::Text(sum)),
            (Add, Type::Bytes(_)) => Some(Type::Bytes(sum)),
            (Add, Type::List(..)) | (_, Type::Any | Type::Sized(_)) => Some(Type::Sized(sum)),
            _ => None,
        },
        _ => (agree || (left.is_number() && right.is_number())).then_some(Type::Bool),
    }
}

#[cfg(test)]
mod tests;
