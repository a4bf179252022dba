//! Evaluates a syntax tree. Spec: <https://github.com/google/cel-spec/blob/master/doc/langdef.md#evaluation>.
//!
//! Each kind of node has its own function, which keeps the recursive stack frames small.

use std::sync::Arc;

use crate::ast::{Binding, Comprehension, Element, Expr, Fold, Kind, Name, Operator, Selection};
use crate::library::{self, Function};
use crate::meter::{Error, Meter, Outcome, within_depth};
use crate::value::{Lookup, Map, TYPE_NAMES, Value};
use crate::{Datum, compare, operators};

pub(crate) struct Evaluator<'a> {
    meter: &'a Meter<'a>,
    variables: &'a [(&'a str, &'a Datum)],
    /// The variables of the enclosing macros, innermost last.
    locals: Vec<(&'a Name, Value)>,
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
    pub(crate) fn new(meter: &'a Meter<'a>, variables: &'a [(&'a str, &'a Datum)]) -> Self {
        Self { meter, variables, locals: Vec::new() }
    }

    pub(crate) fn eval(&mut self, expr: &'a Expr) -> Outcome {
        match &*expr.kind {
            Kind::Literal(value) => Ok(value.clone()),
            Kind::Ident(name) => self.variable(name),
            Kind::Select { operand, field, mode } => self.select(operand, field, *mode),
            Kind::Index { operand, index, optional } => self.index(operand, index, *optional),
            Kind::Not(operand) => self.not(operand),
            Kind::Negate(operand) => self.negate(operand),
            Kind::Binary(operator, left, right) => self.binary(*operator, left, right),
            Kind::Logic { decisive, operands } => self.logic(*decisive, operands),
            Kind::Conditional(parts) => self.conditional(parts),
            Kind::Call { name, function, arguments, .. } => self.call(name, *function, arguments),
            Kind::List(items) => self.list(items),
            Kind::Map(entries) => self.map(entries),
            Kind::Comprehension(parts) => self.comprehension(parts),
            Kind::Bind { name, value, body, mode } => self.bind(name, value, body, *mode),
        }
    }

    fn variable(&self, name: &Name) -> Outcome {
        self.meter.charge(1)?;
        let local = self.locals.iter().rev().find(|(known, _)| Arc::ptr_eq(known, name)).map(|(_, value)| value);
        let given = || self.variables.iter().rev().find(|(known, _)| *known == &**name).map(|(_, datum)| &datum.0);
        let of_type = || TYPE_NAMES.iter().find(|known| **known == &**name).map(|name| Value::Type(name));
        let found = local.or_else(given).cloned().or_else(of_type);
        found.ok_or_else(|| format!("no such attribute(s): {name:.100}").into())
    }

    fn boolean(&mut self, expr: &'a Expr) -> Outcome<bool> {
        if matches!(*expr.kind, Kind::Literal(_)) {
            // A chain of constants must not be free.
            self.meter.charge(1)?;
        }
        if let Value::Bool(is) = self.eval(expr)? { Ok(is) } else { Err(Error::NoOverload) }
    }

    fn select(&mut self, operand: &'a Expr, field: &str, mode: Selection) -> Outcome {
        self.meter.charge(1)?;
        operators::select(self.meter, &self.eval(operand)?, field, mode)
    }

    fn index(&mut self, operand: &'a Expr, index: &'a Expr, optional: bool) -> Outcome {
        self.meter.charge(1)?;
        operators::index(self.meter, &self.eval(operand)?, &self.eval(index)?, optional)
    }

    fn not(&mut self, operand: &'a Expr) -> Outcome {
        self.meter.charge(1)?;
        Ok(Value::Bool(!self.boolean(operand)?))
    }

    fn negate(&mut self, operand: &'a Expr) -> Outcome {
        self.meter.charge(1)?;
        operators::negate(&self.eval(operand)?)
    }

    fn binary(&mut self, operator: Operator, left: &'a Expr, right: &'a Expr) -> Outcome {
        // Comparisons charge for themselves, but not if an operand fails first.
        let operands = self.eval(left).and_then(|left| Ok((left, self.eval(right)?)));
        let (left, right) = operands.or_else(|error| self.meter.charge(1).and(Err(error)))?;
        operators::binary(self.meter, operator, &left, &right)
    }

    /// Evaluates a chain of `||` or `&&`. An operand equal to `decisive` determines the result, even if another operand
    /// fails.
    fn logic(&mut self, decisive: bool, operands: &'a [Expr]) -> Outcome {
        let mut first_error = None;
        self.meter.charge(1)?;
        for operand in operands {
            match self.boolean(operand) {
                Ok(is) if is == decisive => return Ok(Value::Bool(decisive)),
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
        self.eval(branch)
    }

    fn call(&mut self, name: &str, function: Option<&Function>, arguments: &'a [Expr]) -> Outcome {
        self.meter.charge(1 + arguments.len() as u64 / 4)?;
        let mut values = Vec::with_capacity(arguments.len());
        for argument in arguments {
            // The alternative of `or` and `orValue` is evaluated only if it is needed.
            if let ("or" | "orValue", [first @ Value::Optional(inner)]) = (name, values.as_slice())
                && let Some(value) = inner.items.first()
            {
                return Ok(if name == "or" { first } else { value }.clone());
            }
            values.push(self.eval(argument)?);
        }
        library::call(self.meter, name, function, &values)
    }

    fn element(&mut self, element: &'a Element) -> Outcome<Option<Value>> {
        match (self.eval(&element.value)?, element.optional) {
            (value, false) => Ok(Some(value)),
            (Value::Optional(inner), true) => Ok(inner.items.first().cloned()),
            _ => Err(Error::NoOverload),
        }
    }

    fn list(&mut self, elements: &'a [Element]) -> Outcome {
        self.meter.charge(2 + elements.len() as u64)?;
        let mut items = Vec::with_capacity(elements.len());
        for element in elements {
            items.extend(self.element(element)?);
        }
        within_depth(Value::list(items))
    }

    fn map(&mut self, elements: &'a [(Expr, Element)]) -> Outcome {
        self.meter.charge(2 + elements.len() as u64)?;
        let mut entries = Vec::with_capacity(elements.len());
        for (key, element) in elements {
            let key = self.eval(key)?;
            entries.extend(self.element(element)?.map(|value| (key, value)));
        }
        build_map(self.meter, entries)
    }

    fn bind(&mut self, name: &'a Name, value: &'a Expr, body: &'a Expr, mode: Binding) -> Outcome {
        self.meter.charge(2)?;
        let value = match (self.eval(value)?, mode) {
            (value, Binding::Plain) => value,
            (Value::Optional(inner), _) if inner.items.is_empty() => return Ok(Value::Optional(inner)),
            (Value::Optional(inner), _) => inner.items[0].clone(),
            _ => return Err(Error::NoOverload),
        };
        self.locals.push((name, value));
        let result = self.eval(body);
        self.locals.pop();
        if mode == Binding::OptMap { within_depth(Value::optional(Some(result?))) } else { result }
    }

    fn comprehension(&mut self, parts: &'a Comprehension) -> Outcome {
        self.meter.charge(2)?;
        let range = self.eval(&parts.range)?;
        self.iterate(parts, &range)
    }

    fn iterate(&mut self, parts: &'a Comprehension, range: &Value) -> Outcome {
        let (mut accumulator, outer) = (Accumulator::default(), self.locals.len());
        let mut at = 0;
        while let Some((first, second)) = bindings(range, at, parts.second.is_some())? {
            self.meter.charge(2)?;
            self.locals.push((&parts.first, first.clone()));
            self.locals.extend(parts.second.as_ref().zip(second));
            let result = self.iteration(parts);
            self.locals.truncate(outer);
            if accumulator.add(self.meter, parts.fold, first, result)? {
                return Ok(Value::Bool(parts.fold == Fold::Exists));
            }
            at += 1;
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
    fn add(&mut self, meter: &Meter<'_>, fold: Fold, first: Value, result: Outcome<Option<Value>>) -> Outcome<bool> {
        let Some(result) = result.transpose() else { return Ok(false) };
        match (fold, result) {
            (_, Err(Error::Cost)) => return Err(Error::Cost),
            (Fold::All | Fold::Exists, Ok(Value::Bool(is))) => return Ok(is == (fold == Fold::Exists)),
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
            Fold::Map | Fold::MapEntries => build_map(meter, self.entries),
            Fold::SortBy => library::sort_by_key(meter, self.entries),
        }
    }
}

fn build_map(meter: &Meter<'_>, entries: Vec<(Value, Value)>) -> Outcome {
    let is_key = |key: &Value| matches!(key, Value::Bool(_) | Value::Int(_) | Value::Uint(_) | Value::String(_));
    if let Some((key, _)) = entries.iter().find(|(key, _)| !is_key(key)) {
        return Err(format!("unsupported key type: {}", key.type_name()).into());
    }
    meter.charge_sort(entries.len(), entries.iter().map(|(key, _)| key.weight()).sum())?;
    let map = Map::new(entries, Lookup::Exact);
    if let Some(pair) = map.entries.windows(2).find(|pair| compare::keys(&pair[0].0, &pair[1].0).is_eq()) {
        return Err(format!("insert failed: key {} already exists", operators::describe_key(&pair[0].0)).into());
    }
    within_depth(Value::Map(map))
}
