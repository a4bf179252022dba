//! The estimated cost of each function and operator, and the size of its result.

use super::{Estimate, Size, Sizes};
use crate::ast::{Expr, Kind};
use crate::check::Annotations;
use crate::cost::{self, list_operation, scaled, sum, traversal};
use crate::types::Type;
use crate::value::Value;

/// A call. The receiver is the first argument.
pub(super) struct Call<'c, 'r, 'a> {
    pub(super) name: &'c str,
    pub(super) is_method: bool,
    pub(super) arguments: &'c [&'c Expr],
    pub(super) nodes: &'c [Estimate<'r>],
    pub(super) annotations: &'c Annotations<'a>,
    pub(super) sizes: &'c Sizes<'c>,
}

impl<'a> Call<'_, '_, 'a> {
    fn size(&self, at: usize) -> Size {
        self.nodes.get(at).and_then(|node| node.size).unwrap_or(Size::UNKNOWN)
    }

    fn type_of(&self, at: usize) -> Type<'a> {
        self.annotations.type_of(self.arguments[at])
    }

    fn integer(&self, at: usize) -> Option<i64> {
        if let Kind::Literal(Value::Int(number)) = &*self.arguments.get(at)?.kind { Some(*number) } else { None }
    }

    /// The argument at `at` if it is an integer literal, with a negative one as zero. Otherwise `default`.
    fn count(&self, at: usize, default: u64) -> u64 {
        self.integer(at).map_or(default, |number| number.try_into().unwrap_or(0))
    }

    /// The item type of the first argument and the largest size of an item, if it is known to be a list.
    fn items(&self) -> Option<(Type<'a>, u64)> {
        let item = self.type_of(0).parameters().next()?.clone();
        Some((item, self.nodes[0].path.max_item_size(self.sizes).unwrap_or(u64::MAX)))
    }

    /// The cost of one overload without that of its arguments, and the size of its result.
    pub(super) fn estimate(&self, parameters: &[Type<'_>]) -> (u64, Option<Size>) {
        self.with_size(parameters).map_or_else(|| (self.cost(parameters), None), |(cost, size)| (cost, Some(size)))
    }

    /// The cost and the size of the result, or `None` for a function whose result has no known size. `first` and
    /// `second` are the sizes of the arguments. The formulas and their factors are upstream's.
    fn with_size(&self, parameters: &[Type<'_>]) -> Option<(u64, Size)> {
        let first = self.size(0);
        let second = self.size(1);
        let list = |size: u64, factor| (list_operation(size, factor), Size::up_to(size));
        let pairs = first.max.saturating_mul(first.max);

        Some(match (self.name, parameters) {
            ("dyn", _) => (1, self.nodes[0].size?),
            ("_+_", [Type::Text | Type::Bytes | Type::List(_), _]) => {
                let size = Size { min: sum([first.min, second.min]), max: sum([first.max, second.max]) };
                (if matches!(parameters[0], Type::List(_)) { 1 } else { traversal(size.max) }, size)
            }
            // Upstream's arithmetic overflows here for an unknown size.
            ("bytes", [Type::Text]) => (traversal(first.max), Size { max: first.max.wrapping_mul(4), ..first }),
            ("string", [Type::Bytes]) => (traversal(first.max), Size { min: first.min / 4, ..first }),
            ("strings.quote", _) => {
                let max = first.max.wrapping_mul(2).wrapping_add(2);
                (traversal(first.max), Size { min: sum([first.min, 2]), max })
            }
            ("url" | "lowerAscii" | "upperAscii" | "substring" | "trim", _) => (traversal(first.max), first),
            ("replace", _) => (scaled(first.max, 0.2), Size::up_to(replaced_size(first.max, second, self.size(2).max))),
            ("split", _) => {
                (scaled(first.max, 0.2), Size::up_to(self.integer(2).map_or(first.max, i64::cast_unsigned)))
            }
            ("find" | "findAll", _) => (cost::search(first.max, second.max), Size::up_to(first.max)),
            ("join", _) => {
                let items = self.items().map_or(0, |(_, size)| first.max.saturating_mul(size));
                let separator = if parameters.len() > 1 { second.max } else { 0 };
                let size = sum([items, first.max.saturating_sub(1).saturating_mul(separator)]);
                (traversal(size), Size::up_to(size))
            }
            ("slice", _) => list(self.count(2, first.max).wrapping_sub(self.count(1, 0)), 1.0),
            ("lists.range", _) => list(self.count(0, u64::MAX), 1.0),
            ("reverse", _) | ("flatten", [_]) => list(first.max, 1.0),
            ("flatten", _) => list(first.max, self.count(1, u64::MAX) as f64),
            ("sort", [.., Type::List(key)]) if matches!(**key, Type::Text | Type::Bytes) => list(pairs, 2.1),
            ("sort" | "distinct", _) => list(pairs, 2.0),
            _ => return None,
        })
    }

    /// The cost of a function whose result has no known size. `first` and `second` are the largest sizes of the
    /// arguments. The formulas and their constants are upstream's.
    fn cost(&self, parameters: &[Type<'_>]) -> u64 {
        let first = self.size(0).max;
        let second = self.size(1).max;
        let parsing = || if parameters.last() == Some(&Type::Text) { traversal(second) } else { 0 };

        match (self.name, parameters) {
            ("_==_", _) => self.library_equality().unwrap_or_else(|| traversal(first.min(second))),
            ("_!=_", _) | ("_<_" | "_<=_" | "_>_" | "_>=_", [Type::Text | Type::Bytes, _]) => {
                traversal(first.min(second))
            }
            ("@in", [_, Type::List(_)]) => scaled(second, 1.0),
            ("startsWith" | "endsWith", _) => traversal(second),
            ("contains", _) => traversal(first).saturating_mul(traversal(second)),
            ("matches", _) if self.is_method => cost::search(first, second),
            ("isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf", _) => match self.items() {
                Some((Type::Text | Type::Bytes, size)) => first.saturating_mul(sum([1, traversal(size)])),
                Some(_) => first,
                None => traversal(first),
            },
            ("sets.contains" | "sets.intersects", _) => sum([1, scaled(first.saturating_mul(second), 1.0)]),
            ("sets.equivalent", _) => sum([1, scaled(first.saturating_mul(second), 2.0)]),
            ("format" | "cidr" | "isIP" | "isCIDR" | "quantity" | "isQuantity" | "semver" | "isSemver", _)
            | ("ip", [Type::Text]) => traversal(first),
            ("ip.isCanonical", _) => scaled(first, 0.2),
            ("containsIP", _) => sum([4, parsing()]),
            ("containsCIDR", _) => sum([7, parsing()]),
            ("validate", _) => scaled(traversal(second), 32.0),
            ("check", _) => cost::AUTHORIZATION,
            ("fieldSelector" | "labelSelector", _) => cost::selector(second),
            _ => 1,
        }
    }

    /// The cost of `==` if both operands have the same type of a library.
    fn library_equality(&self) -> Option<u64> {
        let Type::Named(name) = self.type_of(0) else { return None };
        if self.type_of(0) != self.type_of(1) {
            return None;
        }

        Some(match &*name {
            "kubernetes.NamedFormat" => 7,
            "kubernetes.URL" => traversal(self.nodes[1].size.map_or(1, |size| size.max)),
            _ => 1,
        })
    }
}

/// The largest size of a text after each occurrence of `replaced` has become `replacement`.
fn replaced_size(text: u64, replaced: Size, replacement: u64) -> u64 {
    match replaced.min {
        // The empty string occurs before each character and at the end.
        0 => sum([sum([text, 1]).saturating_mul(replacement), text]),
        shortest if replacement <= shortest => text,
        shortest => text.div_ceil(shortest).saturating_mul(replacement),
    }
}
