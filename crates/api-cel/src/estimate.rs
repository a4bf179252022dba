//! Estimates the worst-case cost of a checked expression.
//! Spec: <https://kubernetes.io/docs/reference/using-api/cel/#estimated-cost-limits>.
//!
//! The estimate decides which expressions are accepted, so it equals upstream's even where that is inaccurate. An unknown size
//! counts as the largest number. The constants of a macro are the cost of the loop that upstream expands it to.

mod calls;
mod path;

use path::Path;

use crate::ast::{Binding, Comprehension, Element, Expr, Fold, Kind, Name, Operator, Selection};
use crate::check::{Annotations, Checked};
use crate::cost::{LIST, MAP, MESSAGE, sum};
use crate::types::Type;
use crate::value::Value;

/// Returns the largest size of the value at a path such as `["self", "ports", "@items", "name"]`, if it is known.
pub type Sizes<'s> = dyn Fn(&[&str]) -> Option<u64> + 's;

/// The range of a number of code points, bytes, items or entries.
#[derive(Clone, Copy)]
struct Size {
    min: u64,
    max: u64,
}

impl Size {
    const UNKNOWN: Self = Self::up_to(u64::MAX);

    const fn up_to(max: u64) -> Self {
        Self { min: 0, max }
    }

    const fn exactly(size: u64) -> Self {
        Self { min: size, max: size }
    }

    fn union(self, other: Self) -> Self {
        Self { min: self.min.min(other.min), max: self.max.max(other.max) }
    }
}

/// The sizes of the keys and values of a list or map that the expression builds.
#[derive(Clone, Copy)]
struct Entries {
    is_list: bool,
    key: Size,
    value: Size,
}

impl Entries {
    fn union(one: Option<Self>, other: Option<Self>) -> Option<Self> {
        let one = one?;
        let other = other?;
        Some(Self { key: one.key.union(other.key), value: one.value.union(other.value), ..one })
    }
}

/// What is known about a subexpression.
#[derive(Clone, Default)]
struct Estimate<'r> {
    cost: u64,
    size: Option<Size>,
    /// The size if neither the path nor the type gives one.
    fallback: Option<Size>,
    entries: Option<Entries>,
    path: Path<'r>,
}

/// Boxed to keep the recursive stack frames small.
type Node<'r> = Box<Estimate<'r>>;

fn node<'r>(cost: u64, size: Option<Size>, entries: Option<Entries>) -> Node<'r> {
    Box::new(Estimate { cost, size, entries, ..Estimate::default() })
}

struct Estimator<'r, 'a> {
    annotations: &'r Annotations<'a>,
    sizes: &'r Sizes<'r>,
    locals: Vec<(&'r Name, Node<'r>)>,
}

impl Checked<'_, '_> {
    /// The estimated worst-case cost of one evaluation.
    #[must_use]
    pub fn cost(&self, sizes: &Sizes<'_>) -> u64 {
        Estimator { annotations: &self.annotations, sizes, locals: Vec::new() }.estimate(self.tree).cost
    }
}

fn is_scalar(ty: &Type<'_>) -> bool {
    match ty {
        Type::Optional(inner) => is_scalar(inner),
        _ => matches!(ty, Type::Bool | Type::Int | Type::Uint | Type::Double | Type::Duration | Type::Time),
    }
}

impl<'r> Estimator<'r, '_> {
    fn estimate(&mut self, expr: &'r Expr) -> Node<'r> {
        match &*expr.kind {
            Kind::Literal(value) => literal(value),
            Kind::Ident(name) => self.variable(name),
            Kind::Select { operand, field, mode } => self.select(operand, field, *mode),
            Kind::Index { operand, index, optional } => self.index(expr, [operand, index], *optional),
            Kind::Not(operand) | Kind::Negate(operand) => self.call(expr, "", false, &[operand]),
            Kind::Binary(operator, left, right) => self.call(expr, operator.name(), false, &[left, right]),
            Kind::Logic { operands, .. } => self.logic(operands),
            Kind::Conditional(parts) => self.conditional(parts),
            Kind::Call { name, is_method, arguments, .. } => {
                self.call(expr, name, *is_method, &arguments.iter().collect::<Vec<_>>())
            }
            Kind::List { items, .. } => self.list(items),
            Kind::Map { entries, message } => self.map(entries, if message.is_some() { MESSAGE } else { MAP }),
            Kind::Comprehension(parts) => self.comprehension(expr, parts),
            Kind::Bind { name, value, body, mode } => self.bind(name, [value, body], *mode),
        }
    }

    /// Determines the size of a subexpression, if it has none yet.
    fn measure(&self, expr: &Expr, node: &mut Estimate<'r>) -> Size {
        let by_type = || is_scalar(&self.annotations.type_of(expr)).then_some(Size::exactly(1));
        let by_path = || node.path.max_size(self.sizes).map(Size::up_to);
        node.size = node.size.or_else(by_path).or_else(by_type).or(node.fallback);
        node.size.unwrap_or(Size::UNKNOWN)
    }

    fn measured(&mut self, expr: &'r Expr) -> Node<'r> {
        let mut node = self.estimate(expr);
        self.measure(expr, &mut node);
        node
    }

    /// Estimates a read of a variable. A local one has the sizes of its declaration, and any other starts a new path.
    fn variable(&self, name: &'r Name) -> Node<'r> {
        match self.locals.iter().rev().find(|(known, _)| *known == name) {
            Some((_, local)) => Box::new(Estimate { cost: 1, size: None, fallback: local.size, ..*local.clone() }),
            None => Box::new(Estimate { cost: 1, path: Path::default().child(name), ..Estimate::default() }),
        }
    }

    fn select(&mut self, operand: &'r Expr, field: &'r str, mode: Selection) -> Node<'r> {
        let base = self.estimate(operand);
        let mut selected = node(base.cost, None, None);
        let is_charged = match mode {
            Selection::Presence => false,
            Selection::Optional => true,
            Selection::Plain => {
                selected.path = base.path.child(field);
                matches!(self.annotations.type_of(operand), Type::Map(..) | Type::Object(_) | Type::Named(_))
            }
        };

        selected.cost = sum([base.cost, is_charged.into()]);
        selected
    }

    /// Estimates `operand[index]`. The size of the item is known only if neither the operand nor the index is optional.
    fn index(&mut self, expr: &Expr, [operand, index]: [&'r Expr; 2], optional: bool) -> Node<'r> {
        let base = self.estimate(operand);
        let index = self.estimate(index);
        let mut item = node(sum([base.cost, index.cost, 1]), None, None);

        if !optional && !matches!(self.annotations.type_of(operand), Type::Optional(_)) {
            item.size = base.entries.map(|entries| entries.value);
            item.path = base.path.child("@items");
        }

        self.measure(expr, &mut item);
        item
    }

    fn logic(&mut self, operands: &'r [Expr]) -> Node<'r> {
        let mut cost = 0;
        for operand in operands {
            cost = sum([cost, self.estimate(operand).cost]);
        }
        node(cost, None, None)
    }

    fn conditional(&mut self, [condition, then, otherwise]: &'r [Expr; 3]) -> Node<'r> {
        let condition = self.estimate(condition);
        let then = self.measured(then);
        let otherwise = self.measured(otherwise);

        let size = then.size.unwrap_or(Size::UNKNOWN).union(otherwise.size.unwrap_or(Size::UNKNOWN));
        let cost = sum([condition.cost, then.cost.max(otherwise.cost)]);
        node(cost, Some(size), Entries::union(then.entries, otherwise.entries))
    }

    fn call(&mut self, expr: &Expr, name: &str, is_method: bool, arguments: &[&'r Expr]) -> Node<'r> {
        // The receiver comes last, because the order affects shared paths.
        let (receiver, others) = arguments.split_at(is_method.into());
        let mut nodes = Vec::new();
        for argument in others.iter().chain(receiver) {
            nodes.push(*self.measured(argument));
        }

        nodes.rotate_right(receiver.len());
        self.apply(expr, name, arguments, &nodes)
    }

    /// The most expensive of the overloads that a call can have.
    fn apply(&self, expr: &Expr, name: &str, arguments: &[&Expr], nodes: &[Estimate<'r>]) -> Node<'r> {
        let is_method = matches!(*expr.kind, Kind::Call { is_method: true, .. });
        let call = calls::Call { name, is_method, arguments, nodes, annotations: self.annotations, sizes: self.sizes };
        let overload_estimates =
            || self.annotations.overloads_of(expr).iter().map(|overload| call.estimate(&overload.parameters));

        let call_cost = overload_estimates().map(|(cost, _)| cost).max().unwrap_or(1);
        let entries = match nodes {
            [only] if name == "dyn" => only.entries,
            [left, right] if name == Operator::Add.name() => Entries::union(left.entries, right.entries),
            _ => None,
        };

        let cost = nodes.iter().fold(call_cost, |cost, argument| sum([cost, argument.cost]));
        node(cost, overload_estimates().filter_map(|(_, size)| size).reduce(Size::union), entries)
    }

    /// Adds the cost of an element to `cost`, and its size to `sizes`.
    fn element(&mut self, element: &'r Expr, cost: &mut u64, sizes: &mut Option<Size>) {
        let element = self.measured(element);
        let size = element.size.unwrap_or(Size::UNKNOWN);
        *cost = sum([*cost, element.cost]);
        *sizes = Some(sizes.unwrap_or(size).union(size));
    }

    fn list(&mut self, items: &'r [Element]) -> Node<'r> {
        let mut cost = LIST;
        let mut values = None;
        for item in items {
            self.element(&item.value, &mut cost, &mut values);
        }

        let entries = Entries { is_list: true, key: Size::exactly(1), value: values.unwrap_or(Size::exactly(0)) };
        node(cost, Some(Size::exactly(items.len() as u64)), Some(entries))
    }

    /// Estimates a map or message literal. `cost` starts as the cost of creating an empty one.
    fn map(&mut self, elements: &'r [(Expr, Element)], mut cost: u64) -> Node<'r> {
        let mut keys = None;
        let mut values = None;
        for (key, element) in elements {
            self.element(key, &mut cost, &mut keys);
            self.element(&element.value, &mut cost, &mut values);
        }

        let [key, value] = [keys, values].map(|size| size.unwrap_or(Size::exactly(0)));
        node(cost, Some(Size::exactly(elements.len() as u64)), Some(Entries { is_list: false, key, value }))
    }

    /// Estimates `cel.bind`, `optMap` or `optFlatMap`. The constants are the cost of what upstream expands them to.
    fn bind(&mut self, name: &'r Name, [value, body]: [&'r Expr; 2], mode: Binding) -> Node<'r> {
        let value = self.measured(value);
        let value_cost = value.cost;

        self.locals.push((name, if mode == Binding::Plain { value } else { node(0, None, None) }));
        let body = self.measured(body);
        self.locals.pop();

        let cost = sum([LIST, value_cost, body.cost]);
        match mode {
            Binding::Plain => node(cost, body.size, body.entries),
            // The receiver is evaluated twice, for `hasValue()` and for `value()`.
            Binding::OptMap => node(sum([cost, value_cost, 3]), None, None),
            Binding::OptFlatMap => node(sum([cost, value_cost, 2]), None, None),
        }
    }

    fn comprehension(&mut self, expr: &Expr, parts: &'r Comprehension) -> Node<'r> {
        let range = self.estimate(&parts.range);

        let outer = self.locals.len();
        self.declare_loop_variables(parts, &range);
        let filter = parts.filter.as_ref().map_or(0, |filter| self.estimate(filter).cost);
        let mut body = self.measured(&parts.body);
        body.cost = sum([body.cost, filter]);
        self.locals.truncate(outer);

        self.fold(expr, parts, range, &body)
    }

    /// Brings a comprehension's variables into scope, with the paths and sizes of the range's keys and items.
    fn declare_loop_variables(&mut self, parts: &'r Comprehension, range: &Estimate<'r>) {
        let is_list = range
            .entries
            .map_or_else(|| matches!(self.annotations.type_of(&parts.range), Type::List(_)), |entries| entries.is_list);
        let local = |step, size| Box::new(Estimate { path: range.path.child(step), size, ..Estimate::default() });
        let key = || local(if is_list { "@indices" } else { "@keys" }, range.entries.map(|entries| entries.key));
        let value = || local("@items", range.entries.map(|entries| entries.value));

        self.locals.push((&parts.first, if is_list && parts.second.is_none() { value() } else { key() }));
        self.locals.extend(parts.second.as_ref().map(|name| (name, value())));
    }

    /// Estimates a whole comprehension from its range and one iteration of its body. The constants are the cost of the
    /// loop that upstream expands each macro to.
    fn fold(&self, expr: &Expr, parts: &Comprehension, mut range: Node<'r>, body: &Estimate<'r>) -> Node<'r> {
        let count = self.measure(&parts.range, &mut range);
        let (fixed_cost, cost_per_item) = match parts.fold {
            Fold::All => (1, 3),
            Fold::Exists => (1, 4),
            Fold::ExistsOne => (2, 2),
            Fold::List => (LIST + 1, LIST + 2),
            Fold::SortBy => (2 * LIST + 3, LIST + 2),
            Fold::Map => (MAP + 1, 3),
            Fold::MapEntries => (MAP + 1, 2),
        };

        let cost = sum([range.cost, fixed_cost, count.max.saturating_mul(sum([body.cost, cost_per_item]))]);
        match parts.fold {
            Fold::All | Fold::Exists | Fold::ExistsOne => node(cost, None, None),
            Fold::Map | Fold::MapEntries => node(cost, Some(count), None),
            Fold::List => {
                let value = Size::up_to(body.size.unwrap_or(Size::UNKNOWN).max);
                node(cost, Some(count), Some(Entries { is_list: true, key: Size::exactly(1), value }))
            }
            Fold::SortBy => self.apply(expr, "sort", &[], &[*node(cost, Some(count), None)]),
        }
    }
}

fn literal<'r>(value: &Value) -> Node<'r> {
    match value {
        Value::String(text) => node(0, Some(Size::exactly(text.chars().count() as u64)), None),
        Value::Bytes(bytes) => node(0, Some(Size::exactly(bytes.len() as u64)), None),
        // A qualified type name counts as a variable.
        Value::Type(name) => Box::new(Estimate { cost: 1, path: Path::default().child(name), ..Estimate::default() }),
        _ => node(0, Some(Size::exactly(1)), None),
    }
}
