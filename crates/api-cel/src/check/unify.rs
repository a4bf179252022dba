//! Infers type variables, such as the item type of `[]` or the `A` of `list(A).first()`.
//!
//! A short expression can have a type of exponential size. Every operation here therefore visits at most [`PARTS_MAX`] parts
//! of a type, and treats the rest as `dyn`.

use crate::types::Type;

const PARTS_MAX: u32 = 64;

/// The type that each variable stands for, as far as it is known.
#[derive(Debug, Default)]
pub(crate) struct Bindings<'a> {
    types: Vec<Option<Type<'a>>>,
    /// The previous values of the variables that the current attempt has changed.
    undo: Vec<(usize, Option<Type<'a>>)>,
}

/// Counts one visited part. Returns false if there were too many.
fn count_part(parts_left: &mut u32) -> bool {
    *parts_left = parts_left.saturating_sub(1);
    *parts_left > 0
}

impl<'a> Bindings<'a> {
    pub(super) fn new_variable(&mut self) -> Type<'a> {
        self.types.push(None);
        Type::Variable(self.types.len() - 1)
    }

    /// Replaces the variables that are known.
    pub(super) fn resolve(&self, ty: &Type<'a>) -> Type<'a> {
        self.substitute(ty, false, &mut { PARTS_MAX }).unwrap_or_else(|| ty.clone())
    }

    /// Replaces all variables. An unknown one becomes `dyn`.
    pub(crate) fn finish(&self, ty: &Type<'a>) -> Type<'a> {
        self.substitute(ty, true, &mut { PARTS_MAX }).unwrap_or_else(|| ty.clone())
    }

    /// Replaces the bound variables in a type and, if `is_final`, the unbound ones with `dyn`. Returns `None` if
    /// nothing changes, so that the type stays shared.
    fn substitute(&self, ty: &Type<'a>, is_final: bool, parts_left: &mut u32) -> Option<Type<'a>> {
        if !count_part(parts_left) {
            return Some(Type::Any);
        }

        if let Type::Variable(index) = ty {
            let Some(known) = &self.types[*index] else { return is_final.then_some(Type::Any) };
            return self.substitute(known, is_final, parts_left).or_else(|| Some(known.clone()));
        }

        let mut is_changed = false;
        let replaced = ty.map_parameters(|part| {
            self.substitute(part, is_final, parts_left).inspect(|_| is_changed = true).unwrap_or_else(|| part.clone())
        });
        is_changed.then_some(replaced)
    }

    /// Whether each of the `given` types fits its `expected` one. Binds variables only if all do.
    pub(super) fn unify(&mut self, given: &[Type<'a>], expected: &[Type<'a>]) -> bool {
        let fits = given.iter().zip(expected).all(|(given, expected)| self.fits(given, expected, &mut { PARTS_MAX }));

        while let Some((index, previous)) = self.undo.pop() {
            if !fits {
                self.types[index] = previous;
            }
        }

        fits
    }

    /// Whether two types are compatible. Binds variables on the way, which `unify` undoes on failure.
    fn fits(&mut self, given: &Type<'a>, expected: &Type<'a>, parts_left: &mut u32) -> bool {
        match (given, expected) {
            _ if !count_part(parts_left) || given == expected => true,
            (other, Type::Variable(index)) | (Type::Variable(index), other) => self.bind(*index, other, parts_left),
            (Type::Any | Type::Error, _) | (_, Type::Any | Type::Error) | (Type::Meta(_), Type::Meta(_)) => true,
            (Type::Null, other) | (other, Type::Null) => {
                matches!(other, Type::Optional(_) | Type::Named(_) | Type::Object(_) | Type::Duration | Type::Time)
            }
            (Type::List(_) | Type::Map(..) | Type::Optional(_), _) if given.is_same_kind(expected) => {
                given.parameters().zip(expected.parameters()).all(|(one, other)| self.fits(one, other, parts_left))
            }
            _ => false,
        }
    }

    /// Binds a variable to `ty`, or to the more general of `ty` and its current type. Returns false if the two
    /// conflict.
    fn bind(&mut self, index: usize, ty: &Type<'a>, parts_left: &mut u32) -> bool {
        let is_recursive = |this: &Self, ty: &Type<'a>| this.contains(ty, index, &mut { PARTS_MAX });
        let new = match self.types[index].clone() {
            // A variable cannot stand for a type that contains it, but it does fit itself.
            None if is_recursive(self, ty) => return self.resolve(ty) == Type::Variable(index),
            None => ty.clone(),
            Some(known) if self.fits(ty, &known, parts_left) => more_general(ty, &known).clone(),
            Some(_) => return false,
        };

        if !is_recursive(self, &new) {
            self.undo.push((index, self.types[index].replace(new)));
        }
        true
    }

    fn contains(&self, ty: &Type<'a>, variable: usize, parts_left: &mut u32) -> bool {
        match ty {
            _ if !count_part(parts_left) => false,
            Type::Variable(index) if *index == variable => true,
            Type::Variable(index) => self.types[*index].iter().any(|known| self.contains(known, variable, parts_left)),
            _ => ty.parameters().any(|part| self.contains(part, variable, parts_left)),
        }
    }
}

/// The less specific of two types that fit each other.
pub(super) fn more_general<'t, 'a>(one: &'t Type<'a>, other: &'t Type<'a>) -> &'t Type<'a> {
    if covers(one, other) { one } else { other }
}

/// Whether `general` is the same as `specific`, or has `dyn` or a variable wherever they differ.
fn covers<'a>(general: &Type<'a>, specific: &Type<'a>) -> bool {
    match general {
        Type::Any | Type::Variable(_) => true,
        Type::Meta(_) => general.is_same_kind(specific),
        Type::List(_) | Type::Map(..) | Type::Optional(_) if general.is_same_kind(specific) => {
            general.parameters().zip(specific.parameters()).all(|(one, other)| covers(one, other))
        }
        _ => general == specific,
    }
}
