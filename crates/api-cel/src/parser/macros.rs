//! Calls that are macros: `has`, comprehensions and bindings.

use crate::ast::{Binding, CompileError, Comprehension, Expr, Fold, Kind, Name, Selection};

pub(super) enum Macro {
    Has,
    Bind(Binding),
    Filter,
    Comprehension { fold: Fold, two_variables: bool },
}

/// The macro that a call stands for. `count` includes the receiver.
pub(super) fn find(name: &str, is_method: bool, count: usize) -> Option<Macro> {
    let (fold, two_variables) = match (name, is_method, count) {
        ("has", false, 1) => return Some(Macro::Has),
        ("cel.bind", false, 3) => return Some(Macro::Bind(Binding::Plain)),
        ("optMap", true, 3) => return Some(Macro::Bind(Binding::OptMap)),
        ("optFlatMap", true, 3) => return Some(Macro::Bind(Binding::OptFlatMap)),
        ("filter", true, 3) => return Some(Macro::Filter),
        ("all", true, 3 | 4) => (Fold::All, count == 4),
        ("exists", true, 3 | 4) => (Fold::Exists, count == 4),
        ("exists_one" | "existsOne", true, 3 | 4) => (Fold::ExistsOne, count == 4),
        ("map", true, 3 | 4) => (Fold::List, false),
        ("sortBy", true, 3) => (Fold::SortBy, false),
        ("transformList", true, 4 | 5) => (Fold::List, true),
        ("transformMap", true, 4 | 5) => (Fold::Map, true),
        ("transformMapEntry", true, 4 | 5) => (Fold::MapEntries, true),
        _ => return None,
    };
    Some(Macro::Comprehension { fold, two_variables })
}

impl Macro {
    /// Fails if an argument does not have the form that the macro needs. `at` is the position of the call.
    pub(super) fn expand(self, at: usize, arguments: Vec<Expr>) -> Result<Kind, CompileError> {
        let mut arguments = arguments.into_iter();
        let mut next = || arguments.next().ok_or_else(|| CompileError::new(at, "too few arguments"));
        let first = next()?;
        Ok(match self {
            Self::Has => match *first.kind {
                Kind::Select { operand, field, mode: Selection::Plain } => {
                    Kind::Select { operand, field, mode: Selection::Presence }
                }
                _ => return Err(CompileError::new(first.at, "invalid argument to has() macro")),
            },
            Self::Bind(mode) => {
                let second = next()?;
                let body = next()?;
                let (name, value) = if mode == Binding::Plain { (first, second) } else { (second, first) };
                Kind::Bind { name: variable(&name)?, value, body, mode }
            }
            Self::Filter => {
                // `range.filter(x, condition)` is `range.map(x, condition, x)`, so the variable is also the body.
                let body = next()?;
                let filter = next().ok();
                let range = first;
                let first = variable(&body)?;
                Kind::Comprehension(Comprehension { fold: Fold::List, range, first, second: None, filter, body })
            }
            Self::Comprehension { fold, two_variables } => {
                let range = first;
                let first = variable(&next()?)?;
                let second = if two_variables { Some(variable(&next()?)?) } else { None };
                // If two arguments are left, the first is a filter. `Err` only means that there is no second one.
                let (body, filter) = match (next()?, next()) {
                    (filter, Ok(body)) => (body, Some(filter)),
                    (body, Err(_)) => (body, None),
                };
                Kind::Comprehension(Comprehension { fold, range, first, second, filter, body })
            }
        })
    }
}

fn variable(expr: &Expr) -> Result<Name, CompileError> {
    match &*expr.kind {
        Kind::Ident(name) => Ok(name.clone()),
        _ => Err(CompileError::new(expr.at, "argument must be a simple name")),
    }
}
