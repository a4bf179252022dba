//! Evaluates a syntax tree. Spec: <https://github.com/google/cel-spec/blob/master/doc/langdef.md#evaluation>.
//!
//! Each kind of node has its own function, which keeps the recursive stack frames small.
//!
//! There are two counters. `charge` counts this evaluator's own work, and `add_cost` the cost that upstream would
//! compute. The constants of the latter are upstream's, including those of the loops that it expands macros to.

use std::sync::Arc;

use crate::ast::{Binding, Comprehension, Element, Expr, Fold, Kind, Name, Operator, Selection};
use crate::library::{self, Function};
use crate::meter::{Error, Meter, Outcome, within_depth};
use crate::value::{Lookup, Map, TYPE_NAMES, Value};
use crate::{Datum, compare, cost, operators};

pub(crate) struct Evaluator<'a> {
    meter: &'a Meter<'a>,
    variables: &'a [(&'a str, &'a Datum)],
    /// The variables of the enclosing macros, innermost last.
    locals: Vec<(&'a Name, Value)>,
    /// See [`crate::Rule::stored_untyped`].
    has_dyn_variables: bool,
}

/// What a comprehension has collected so far.
#[derive(Default)]
struct Accumulator {
    items: Vec<Value>,
    entries: Vec<(Value, Value)>,
    matches: usize,
    /// The first error of `all` or `exists`, which a later item can still absorb.
    error: Option<Error>,
}

impl<'a> Evaluator<'a> {
    pub(crate) fn new(meter: &'a Meter<'a>, variables: &'a [(&'a str, &'a Datum)], has_dyn_variables: bool) -> Self {
        Self { meter, variables, locals: Vec::new(), has_dyn_variables }
    }

    pub(crate) fn eval(&mut self, expr: &'a Expr) -> Outcome {
        match &*expr.kind {
            Kind::Literal(value) | Kind::List { value: Some(value), .. } => Ok(value.clone()),
            Kind::Ident(_) | Kind::Select { .. } | Kind::Index { .. } | Kind::Conditional(_) => {
                self.attribute(expr, (!expr.is_constant).into())
            }
            Kind::Not(operand) => self.not(operand),
            Kind::Negate(operand) => self.negate(operand),
            Kind::Binary(operator, left, right) => self.binary(*operator, left, right),
            Kind::Logic { decisive, operands } => self.logic(*decisive, operands),
            Kind::Call { name, function, arguments, .. } => self.call(name, *function, arguments, expr.is_constant),
            Kind::List { items, .. } => self.list(items, expr),
            Kind::Map { entries, .. } => self.map(entries, expr),
            Kind::Comprehension(parts) => self.comprehension(parts),
            Kind::Bind { name, value, body, mode } => self.bind(name, value, body, *mode),
        }
    }

    /// Evaluates a chain of selections and indices. `base_cost` is the cost of what the chain starts from: it is free in a presence
    /// test, in an index and in the branches of a conditional.
    fn attribute(&mut self, expr: &'a Expr, base_cost: u64) -> Outcome {
        match &*expr.kind {
            Kind::Ident(name) => self.variable(name, base_cost),
            Kind::Select { operand, field, mode } => self.select(operand, field, *mode, base_cost),
            Kind::Index { operand, index, optional } => self.index(operand, index, *optional, base_cost),
            Kind::Conditional(parts) => self.conditional(parts),
            _ => self.meter.add_cost(base_cost).and_then(|()| self.eval(expr)),
        }
    }

    /// Looks a name up among the local variables, then the caller's, then the type names. A variable that holds an
    /// error fails when it is read.
    fn variable(&self, name: &Name, cost: u64) -> Outcome {
        self.meter.add_cost(cost)?;
        let local = self.locals.iter().rev().find(|(known, _)| Arc::ptr_eq(known, name)).map(|(_, value)| value);
        let supplied = || self.variables.iter().rev().find(|(known, _)| *known == &**name).map(|(_, datum)| &datum.0);
        let of_type = || TYPE_NAMES.iter().find(|known| **known == &**name).map(|name| Value::Type(name));

        match local.or_else(supplied).cloned().or_else(of_type) {
            Some(Value::Error(message)) => Err(Error::Failed(message)),
            found => found.ok_or_else(|| format!("no such attribute(s): {name:.100}").into()),
        }
    }

    fn boolean(&mut self, expr: &'a Expr) -> Outcome<bool> {
        if expr.is_constant {
            // A chain of constants must not be free.
            self.meter.charge(1)?;
        }

        if let Value::Bool(value) = self.eval(expr)? { Ok(value) } else { Err(Error::NoOverload) }
    }

    fn select(&mut self, operand: &'a Expr, field: &str, mode: Selection, base_cost: u64) -> Outcome {
        self.meter.charge(1)?;
        let operand = self.attribute(operand, if mode == Selection::Presence { 0 } else { base_cost })?;
        self.count_access(operators::select(self.meter, &operand, field, mode))
    }

    fn index(&mut self, operand: &'a Expr, index: &'a Expr, optional: bool, base_cost: u64) -> Outcome {
        self.meter.charge(1)?;
        let operand = self.attribute(operand, base_cost)?;
        let index = self.attribute(index, 0)?;
        self.count_access(operators::index(self.meter, &operand, &index, optional))
    }

    /// An optional access costs nothing if there is no value.
    fn count_access(&self, result: Outcome) -> Outcome {
        let is_absent = matches!(&result, Ok(Value::Optional(inner)) if inner.items.is_empty());
        self.meter.add_cost((!is_absent).into()).and(result)
    }

    fn not(&mut self, operand: &'a Expr) -> Outcome {
        self.meter.add_cost(1)?;
        Ok(Value::Bool(!self.boolean(operand)?))
    }

    fn negate(&mut self, operand: &'a Expr) -> Outcome {
        self.meter.add_cost(1)?;
        operators::negate(&self.eval(operand)?)
    }

    /// Evaluates both operands, left first, and applies the operator.
    fn binary(&mut self, operator: Operator, left: &'a Expr, right: &'a Expr) -> Outcome {
        // Comparisons charge for themselves, but not if an operand fails first.
        match self.eval(left).and_then(|left| Ok([left, self.eval(right)?])) {
            Ok(values) => self.apply(operator, [left, right], values),
            Err(error) => self.meter.charge(1).and(Err(error)),
        }
    }

    /// Applies a binary operator to the `values` of its `operands`, and charges for it.
    fn apply(&self, operator: Operator, operands: [&Expr; 2], mut values: [Value; 2]) -> Outcome {
        // The sum of an empty list is the zero of its item type. Types are unknown here, but the other operand has the same one.
        for (at, operand) in operands.into_iter().enumerate() {
            if matches!((&*operand.kind, &values[at]), (Kind::Call { name, .. }, Value::Int(0)) if &**name == "sum") {
                values[at] = match values[1 - at] {
                    Value::Uint(_) => Value::Uint(0),
                    Value::Double(_) => Value::Double(0.0),
                    Value::Duration(_) | Value::Timestamp(_) => Value::Duration(0),
                    _ => continue,
                };
            }
        }

        let [left, right] = &values;
        self.meter.add_cost(match (operator, &*operands[1].kind) {
            // Upstream turns a constant list into a set.
            (Operator::In, Kind::List { value: Some(_), .. }) => 0,
            (Operator::In, _) if self.has_dyn_variables => 1,
            _ => cost::of_operator(operator, left, right),
        })?;

        operators::binary(self.meter, operator, left, right)
    }

    /// Evaluates a chain of `||` or `&&`. An operand equal to `decisive` determines the result, even if another operand
    /// fails.
    fn logic(&mut self, decisive: bool, operands: &'a [Expr]) -> Outcome {
        let mut first_error = None;
        self.meter.charge(1)?;

        for operand in operands {
            match self.boolean(operand) {
                Ok(value) if value == decisive => return Ok(Value::Bool(decisive)),
                Ok(_) => {}
                Err(Error::Cost) => return Err(Error::Cost),
                Err(error) => _ = first_error.get_or_insert(error),
            }
        }

        first_error.map_or(Ok(Value::Bool(!decisive)), Err)
    }

    fn conditional(&mut self, [condition, then, otherwise]: &'a [Expr; 3]) -> Outcome {
        self.meter.charge(1)?;
        let branch = if self.boolean(condition)? { then } else { otherwise };

        // Upstream charges no base cost for the variable that a branch starts from.
        self.attribute(branch, 0)
    }

    /// Evaluates the arguments in order and calls the function.
    fn call(&mut self, name: &str, function: Option<&Function>, arguments: &'a [Expr], is_constant: bool) -> Outcome {
        self.meter.charge(1 + arguments.len() as u64 / 4)?;

        let mut values = Vec::with_capacity(arguments.len());
        for argument in arguments {
            // The alternative of `or` and `orValue` is evaluated only if it is needed.
            match (name, values.as_slice()) {
                ("or" | "orValue", [Value::Optional(inner)]) if inner.items.is_empty() => {}
                ("orValue", [Value::Optional(inner)]) => return Ok(inner.items[0].clone()),
                // A `dyn` receiver need not be an optional.
                ("or" | "orValue", [receiver]) => return Ok(Value::clone(receiver)),
                _ => {}
            }

            values.push(self.eval(argument)?);
        }

        self.invoke(name, function, &values, is_constant)
    }

    /// Calls a function with evaluated arguments, and then adds its cost, which can depend on the result. A constant
    /// call is free.
    fn invoke(&self, name: &str, function: Option<&Function>, arguments: &[Value], is_constant: bool) -> Outcome {
        let result = library::call(self.meter, name, function, arguments);
        if self.has_dyn_variables && name == "sort" {
            self.meter.add_cost(1)?;
        } else if !is_constant && !matches!(result, Err(Error::Cost)) {
            self.meter.add_cost(cost::of_call(self.meter, name, arguments, result.as_ref().ok())?)?;
        }

        result
    }

    /// Evaluates an element of a list or map literal. Returns `None` for an optional element, `?x`, that has no value.
    fn element(&mut self, element: &'a Element) -> Outcome<Option<Value>> {
        match (self.eval(&element.value)?, element.optional) {
            (value, false) => Ok(Some(value)),
            (Value::Optional(inner), true) => Ok(inner.items.first().cloned()),
            _ => Err(Error::NoOverload),
        }
    }

    fn list(&mut self, elements: &'a [Element], expr: &Expr) -> Outcome {
        self.meter.add_cost(if expr.is_constant { 0 } else { cost::LIST })?;
        self.meter.charge(2 + elements.len() as u64)?;

        let mut items = Vec::with_capacity(elements.len());
        for element in elements {
            items.extend(self.element(element)?);
        }

        within_depth(Value::list(items))
    }

    fn map(&mut self, elements: &'a [(Expr, Element)], expr: &Expr) -> Outcome {
        let cost = if matches!(*expr.kind, Kind::Map { message: None, .. }) { cost::MAP } else { cost::MESSAGE };
        self.meter.add_cost(if expr.is_constant { 0 } else { cost })?;
        self.meter.charge(2 + elements.len() as u64)?;

        let mut entries = Vec::with_capacity(elements.len());
        for (key, element) in elements {
            let key = self.eval(key)?;
            entries.extend(self.element(element)?.map(|value| (key, value)));
        }

        build_map(self.meter, entries, true)
    }

    /// Evaluates `body` with `name` bound to `value`. For `optMap` and `optFlatMap`, `value` is an optional: its
    /// content is bound, and an empty one is returned as it is.
    fn bind(&mut self, name: &'a Name, value: &'a Expr, body: &'a Expr, mode: Binding) -> Outcome {
        self.meter.charge(2)?;

        let cost_left_before = self.meter.cost_left();
        let value = match (self.eval(value), mode) {
            // The error counts only if the body reads the variable.
            (Err(Error::Failed(message)), Binding::Plain) => Value::Error(message),
            (value, Binding::Plain) => value?,
            (Ok(Value::Optional(inner)), _) => {
                let Some(value) = inner.items.first() else {
                    return self.meter.add_cost(2).map(|()| Value::Optional(inner));
                };

                // Upstream evaluates the receiver twice, so its cost is added again.
                let receiver_cost = cost_left_before - self.meter.cost_left();
                self.meter.add_cost(receiver_cost + 2 + u64::from(mode == Binding::OptMap))?;
                value.clone()
            }
            (Ok(_), _) => return Err(Error::NoOverload),
            (Err(error), _) => return Err(error),
        };

        self.locals.push((name, value));
        let result = self.eval(body);
        self.locals.pop();

        if mode == Binding::OptMap { within_depth(Value::optional(Some(result?))) } else { result }
    }

    /// Charges the fixed cost of the loop that upstream expands the macro to, evaluates the range and iterates over it.
    fn comprehension(&mut self, parts: &'a Comprehension) -> Outcome {
        self.meter.charge(2)?;
        self.meter.add_cost(match parts.fold {
            Fold::ExistsOne => 2,
            Fold::SortBy => 3,
            _ => 1,
        })?;

        let range = self.eval(&parts.range)?;
        self.iterate(parts, &range)
    }

    /// Runs a comprehension over an evaluated range. `all` and `exists` stop at the first item that decides them.
    fn iterate(&mut self, parts: &'a Comprehension, range: &Value) -> Outcome {
        let mut accumulator = Accumulator::default();
        let outer = self.locals.len();
        let mut at = 0;
        while let Some((first, second)) = bindings(range, at, parts.second.is_some())? {
            self.meter.charge(1)?;

            self.locals.push((&parts.first, first.clone()));
            self.locals.extend(parts.second.as_ref().zip(second));
            let result = self.iteration(parts);
            self.locals.truncate(outer);
            at += 1;

            if accumulator.add(self.meter, parts, first, result)? {
                // Upstream tests the loop condition once more if an item is left.
                let has_more = bindings(range, at, false)?.is_some();
                self.meter.add_cost(if has_more { 2 + u64::from(parts.fold == Fold::Exists) } else { 0 })?;
                return Ok(Value::Bool(parts.fold == Fold::Exists));
            }
        }

        if parts.fold == Fold::SortBy {
            let count = accumulator.entries.len();
            let first = accumulator.entries.first().map(|(key, _)| key);
            self.meter.add_cost(if self.has_dyn_variables { 1 } else { cost::of_sort(count, first) })?;
        }

        accumulator.finish(self.meter, parts.fold)
    }

    /// The value of the body, or `None` if the filter rejects the item.
    fn iteration(&mut self, parts: &'a Comprehension) -> Outcome<Option<Value>> {
        if let Some(filter) = &parts.filter
            && !self.boolean(filter)?
        {
            return Ok(None);
        }
        self.eval(&parts.body).map(Some)
    }
}

/// The values of a comprehension's variables in one iteration, or `None` past the end.
fn bindings(range: &Value, at: usize, two_variables: bool) -> Outcome<Option<(Value, Option<Value>)>> {
    Ok(match range {
        Value::List(list) if two_variables => list.items.get(at).map(|item| (Value::count(at), Some(item.clone()))),
        Value::List(list) => list.items.get(at).map(|item| (item.clone(), None)),
        Value::Map(map) => map.entries.get(at).map(|(key, value)| (key.clone(), Some(value.clone()))),
        _ => return Err(Error::NoOverload),
    })
}

impl Accumulator {
    /// Adds the result of one iteration. Returns true if that decides an `all` or `exists`.
    fn add(
        &mut self,
        meter: &Meter<'_>,
        parts: &Comprehension,
        first: Value,
        result: Outcome<Option<Value>>,
    ) -> Outcome<bool> {
        // `Ok(None)` means that the filter rejected the item.
        let Some(result) = result.transpose() else { return Ok(false) };

        let fold = parts.fold;
        meter.charge((!matches!(fold, Fold::All | Fold::Exists | Fold::ExistsOne)).into())?;
        meter.add_cost(match (fold, &result) {
            (Fold::All | Fold::Map, _) => 3,
            (Fold::Exists, _) => 4,
            (Fold::ExistsOne, Ok(Value::Bool(false))) => 0,
            (Fold::List | Fold::SortBy, _) if !parts.body.is_constant => cost::LIST + 2,
            _ => 2,
        })?;

        match (fold, result) {
            (_, Err(Error::Cost)) => return Err(Error::Cost),
            (Fold::All | Fold::Exists, Ok(Value::Bool(is))) => return Ok(is == (fold == Fold::Exists)),
            // The error is the result only if no later item decides it.
            (Fold::All | Fold::Exists, other) => _ = self.error.get_or_insert(other.err().unwrap_or(Error::NoOverload)),
            (_, Err(error)) => return Err(error),
            (Fold::ExistsOne, Ok(Value::Bool(is))) => self.matches += usize::from(is),
            (Fold::List, Ok(value)) => self.items.push(value),
            (Fold::Map, Ok(value)) => self.entries.push((first, value)),
            (Fold::SortBy, Ok(key)) => self.entries.push((key, first)),
            (Fold::MapEntries, Ok(Value::Map(map))) => {
                meter.charge(2 * map.entries.len() as u64)?;
                self.entries.extend(map.entries.iter().cloned());
            }
            _ => return Err(Error::NoOverload),
        }

        Ok(false)
    }

    fn finish(self, meter: &Meter<'_>, fold: Fold) -> Outcome {
        match fold {
            Fold::All | Fold::Exists => self.error.map_or(Ok(Value::Bool(fold == Fold::All)), Err),
            Fold::ExistsOne => Ok(Value::Bool(self.matches == 1)),
            Fold::List => within_depth(Value::list(self.items)),
            Fold::Map | Fold::MapEntries => build_map(meter, self.entries, false),
            Fold::SortBy => library::sort_by_key(meter, self.entries),
        }
    }
}

/// In a literal, the last of several entries with one key wins. In a comprehension they are an error.
fn build_map(meter: &Meter<'_>, mut entries: Vec<(Value, Value)>, is_literal: bool) -> Outcome {
    let is_key = |key: &Value| matches!(key, Value::Bool(_) | Value::Int(_) | Value::Uint(_) | Value::String(_));
    if let Some((key, _)) = entries.iter().find(|(key, _)| !is_key(key)) {
        return Err(format!("unsupported key type: {}", key.type_name()).into());
    }

    meter.charge_sort(entries.len(), entries.iter().map(|(key, _)| key.weight()).sum())?;
    // The sort is stable and `dedup_by` keeps the first of a run, so reversing makes the last entry win.
    if is_literal {
        entries.reverse();
        entries.sort_by(|(left, _), (right, _)| compare::keys(left, right));
        entries.dedup_by(|(left, _), (right, _)| compare::keys(left, right).is_eq());
    }

    let map = Map::new(entries, Lookup::Exact);
    if let Some(pair) = map.entries.windows(2).find(|pair| compare::keys(&pair[0].0, &pair[1].0).is_eq()) {
        return Err(format!("insert failed: key {} already exists", operators::describe_key(&pair[0].0)).into());
    }

    within_depth(Value::Map(map))
}
