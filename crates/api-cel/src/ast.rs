//! The syntax tree of an expression, with macros expanded.

use std::sync::Arc;

use crate::library::Function;
use crate::value::Value;

/// An identifier. The parser interns them, so equal names in one expression are the same allocation.
pub(crate) type Name = Arc<str>;

pub(crate) struct Expr {
    /// Byte offset in the source, for error messages.
    pub(crate) at: usize,
    /// Levels of the tree from here down.
    pub(crate) height: u32,
    /// Upstream computes the value once, so evaluating it costs nothing.
    pub(crate) is_constant: bool,
    pub(crate) kind: Box<Kind>,
}

impl Expr {
    /// The value of a string literal.
    pub(crate) fn as_text(&self) -> Option<&str> {
        if let Kind::Literal(Value::String(text)) = &*self.kind { Some(text) } else { None }
    }
}

pub(crate) enum Kind {
    Literal(Value),
    Ident(Name),
    Select {
        operand: Expr,
        field: Name,
        mode: Selection,
    },
    Index {
        operand: Expr,
        index: Expr,
        optional: bool,
    },
    Not(Expr),
    Negate(Expr),
    Binary(Operator, Expr, Expr),
    /// A chain of `||` (which `true` decides) or of `&&` (which `false` decides).
    Logic {
        decisive: bool,
        operands: Vec<Expr>,
    },
    Conditional([Expr; 3]),
    /// The receiver of a method is the first argument.
    Call {
        name: Name,
        function: Option<&'static Function>,
        is_method: bool,
        arguments: Vec<Expr>,
    },
    List {
        items: Vec<Element>,
        /// A list of literals is built once, not on each evaluation.
        value: Option<Value>,
    },
    Map {
        entries: Vec<(Expr, Element)>,
        /// The type name in `Object{...}` or `JSONPatch{...}`.
        message: Option<Name>,
    },
    Comprehension(Comprehension),
    Bind {
        name: Name,
        value: Expr,
        body: Expr,
        mode: Binding,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Selection {
    /// `a.b`
    Plain,
    /// `a.?b`
    Optional,
    /// `has(a.b)`
    Presence,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Binding {
    /// `cel.bind(name, value, body)`
    Plain,
    /// `value.optMap(name, body)`
    OptMap,
    /// `value.optFlatMap(name, body)`
    OptFlatMap,
}

/// A list item or a map value. One that is marked with `?` is left out if it is `optional.none()`.
pub(crate) struct Element {
    pub(crate) value: Expr,
    pub(crate) optional: bool,
}

impl Element {
    pub(crate) fn parts(&self) -> (&Expr, bool) {
        (&self.value, self.optional)
    }
}

pub(crate) struct Comprehension {
    pub(crate) fold: Fold,
    pub(crate) range: Expr,
    /// The item or key. With a second variable: the index or key.
    pub(crate) first: Name,
    pub(crate) second: Option<Name>,
    pub(crate) filter: Option<Expr>,
    pub(crate) body: Expr,
}

/// How a comprehension combines the values of its body.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fold {
    All,
    Exists,
    ExistsOne,
    List,
    Map,
    MapEntries,
    SortBy,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    In,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

impl Operator {
    /// Its name in error messages.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Equal => "_==_",
            Self::NotEqual => "_!=_",
            Self::Less => "_<_",
            Self::LessOrEqual => "_<=_",
            Self::Greater => "_>_",
            Self::GreaterOrEqual => "_>=_",
            Self::In => "@in",
            Self::Add => "_+_",
            Self::Subtract => "_-_",
            Self::Multiply => "_*_",
            Self::Divide => "_/_",
            Self::Remainder => "_%_",
        }
    }
}

impl Kind {
    /// Calls `visit` for each direct subexpression.
    pub(crate) fn for_each_child(&self, visit: &mut dyn FnMut(&Expr)) {
        match self {
            Self::Literal(_) | Self::Ident(_) => {}
            Self::Select { operand, .. } | Self::Not(operand) | Self::Negate(operand) => visit(operand),
            Self::Index { operand: left, index: right, .. }
            | Self::Binary(_, left, right)
            | Self::Bind { value: left, body: right, .. } => [left, right].into_iter().for_each(visit),
            Self::Logic { operands, .. } | Self::Call { arguments: operands, .. } => operands.iter().for_each(visit),
            Self::Conditional(parts) => parts.iter().for_each(visit),
            Self::List { items, .. } => items.iter().map(|item| &item.value).for_each(visit),
            Self::Map { entries, .. } => entries.iter().flat_map(|(key, entry)| [key, &entry.value]).for_each(visit),
            Self::Comprehension(parts) => [&parts.range, &parts.body].into_iter().chain(&parts.filter).for_each(visit),
        }
    }
}

/// Bytes of the longest source line that an error quotes, and after which no more errors are printed.
const RENDERED_MAX: usize = 16 << 10;

/// A syntax or type error at a byte offset of the source.
pub(crate) struct CompileError {
    pub(crate) at: usize,
    pub(crate) message: Box<str>,
}

impl CompileError {
    /// How many errors are collected for one expression.
    pub(crate) const COUNT_MAX: usize = 100;

    pub(crate) fn new(at: usize, message: impl Into<String>) -> Self {
        Self { at, message: message.into().into() }
    }

    /// Formats the error as upstream does: the position, the source line and a caret below it.
    pub(crate) fn render(&self, source: &str) -> String {
        let before = source.get(..self.at).unwrap_or(source);
        let start = before.rfind('\n').map_or(0, |end| end + 1);
        let line_number = before.matches('\n').count() + 1;
        let column = before[start..].chars().count();

        let head = format!("ERROR: <input>:{line_number}:{}: {}", column + 1, self.message);
        let line = source[start..].split('\n').next().unwrap_or_default();
        if line.len() > RENDERED_MAX {
            return head;
        }

        // Characters outside ASCII are taken to be twice as wide.
        let dots: String =
            before[start..].chars().map(|character| if character.is_ascii() { '.' } else { '\u{ff0e}' }).collect();
        let caret =
            if source[before.len()..].starts_with(|character: char| !character.is_ascii()) { '\u{ff3e}' } else { '^' };
        format!("{head}\n | {}\n | {dots}{caret}", line.replace('\t', " "))
    }

    /// Formats errors in the order of their positions, until the text is long.
    pub(crate) fn render_all(mut errors: Vec<Self>, source: &str) -> String {
        errors.sort_by_key(|error| error.at);
        let mut text = String::new();
        for error in errors {
            if text.len() <= RENDERED_MAX {
                text.extend([if text.is_empty() { "" } else { "\n" }, &error.render(source)]);
            }
        }

        text
    }
}
