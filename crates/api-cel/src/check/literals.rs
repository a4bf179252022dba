//! Checks of the literals in a well-typed expression: patterns, durations, timestamps, format strings, and that the elements of
//! a list or map have one type.

use super::{Annotations, Checked, mismatch, overloads};
use crate::ast::{CompileError, Element, Expr, Kind};
use crate::eval::Evaluator;
use crate::library::{self, format};
use crate::meter::{Error, Meter};
use crate::types::Type;
use crate::value::Value;
use crate::{EXPRESSION_COST_MAX, Steps, regexp};

pub(super) fn type_of(literal: &Value) -> Type<'static> {
    match literal {
        Value::Type(name) => Type::Meta(overloads::parse(name).into()),
        other => overloads::parse(other.type_name()),
    }
}

struct Validator<'c, 'a> {
    annotations: &'c Annotations<'a>,
    errors: Vec<CompileError>,
}

pub(super) fn validate(tree: &Expr, annotations: &Annotations<'_>) -> Vec<CompileError> {
    let mut validator = Validator { annotations, errors: Vec::new() };
    validator.visit(tree, false);
    validator.errors
}

impl<'a> Validator<'_, 'a> {
    /// Validates the literals in an expression. Lists and maps must have one item type, except in the arguments of
    /// `format`.
    fn visit(&mut self, expr: &Expr, is_in_format: bool) {
        if self.errors.len() >= CompileError::COUNT_MAX {
            return;
        }

        let is_in_format = is_in_format || matches!(&*expr.kind, Kind::Call { name, .. } if &**name == "format");
        match &*expr.kind {
            Kind::Call { name, is_method, arguments, .. } => self.call(expr.at, name, *is_method, arguments),
            Kind::List { items, .. } if !is_in_format => self.same_type(items.iter().map(Element::parts)),
            Kind::Map { entries, message: None } if !is_in_format => {
                self.same_type(entries.iter().map(|(key, _)| (key, false)));
                self.same_type(entries.iter().map(|(_, value)| value.parts()));
            }
            _ => {}
        }

        expr.kind.for_each_child(&mut |child| self.visit(child, is_in_format));
    }

    /// Reports the first element whose type differs from that of the first. The flag marks an optional element, `?x`,
    /// which counts as the type inside it.
    fn same_type<'e>(&mut self, elements: impl Iterator<Item = (&'e Expr, bool)>) {
        let mut types = elements.map(|(expr, is_optional)| match self.annotations.type_of(expr) {
            Type::Optional(inner) if is_optional => (expr.at, Type::clone(&inner)),
            other => (expr.at, other),
        });
        if let Some((_, first)) = types.next()
            && let Some((at, other)) = types.find(|(_, other)| *other != first)
        {
            self.errors.push(CompileError::new(at, mismatch(&first, &other)));
        }
    }

    /// Validates the literal arguments of `duration`, `timestamp`, `matches` and `format`.
    fn call(&mut self, at: usize, name: &str, is_method: bool, arguments: &[Expr]) {
        let (argument, is_valid) = match (name, arguments) {
            ("duration", [text]) => (text, text.as_text().is_none_or(|text| library::parse_duration(text).is_some())),
            ("timestamp", [text]) => {
                (text, text.as_text().is_none_or(|text| library::Timestamp::parse(text).is_some()))
            }
            ("matches", [_, pattern]) if is_method => {
                // Upstream gives no reason.
                if let Some(Err(why)) = pattern.as_text().map(regexp::validate) {
                    self.errors.push(CompileError::new(pattern.at, format!("invalid matches argument: {why}")));
                }
                return;
            }
            ("format", [template, values]) => {
                if let (Some(template), Kind::List { items, .. }) = (template.as_text(), &*values.kind) {
                    self.errors.extend(self.format(at, template, items).err());
                }
                return;
            }
            _ => return,
        };

        if !is_valid {
            self.errors.push(CompileError::new(argument.at, format!("invalid {name} argument")));
        }
    }

    /// Checks that a format string has one clause for each value, and that each clause can print its value.
    fn format(&self, at: usize, template: &str, values: &[Element]) -> Result<(), CompileError> {
        let mut rest = template;
        let mut count = 0;
        while let (_, Some(clause)) = format::next_clause(&mut rest).map_err(|why| CompileError::new(at, why))? {
            if clause.verb != '%' {
                let missing = || CompileError::new(at, format!("index {count} out of range"));
                self.format_argument(clause.verb, &values.get(count).ok_or_else(missing)?.value)?;
                count += 1;
            }
        }

        if count < values.len() {
            let why = format!("too many arguments supplied to string.format (expected {count}, got {})", values.len());
            return Err(CompileError::new(at, why));
        }

        Ok(())
    }

    /// Checks that the verb can print the value and, for a list or map literal, everything in it.
    fn format_argument(&self, verb: char, value: &Expr) -> Result<(), CompileError> {
        let ty: Type<'a> = self.annotations.type_of(value);
        let name = ty.full_name();
        if ty != Type::Any {
            let kind = name.split('(').next().unwrap_or_default();
            format::check_type(verb, kind).map_err(|why| CompileError::new(value.at, why))?;
        }

        let mut outcome = Ok(());
        if let Kind::List { .. } | Kind::Map { .. } = &*value.kind {
            value.kind.for_each_child(&mut |child| {
                if outcome.is_ok() {
                    outcome = self.format_argument(verb, child);
                }
            });
        }
        outcome
    }
}

impl Checked<'_, '_> {
    /// Evaluates the conversions of constants and validates the constant patterns, as upstream does when it builds a program.
    ///
    /// # Errors
    /// One of them would always fail.
    pub fn check_constants(&self) -> Result<(), String> {
        let mut outcome = Ok(());
        _ = Steps::new(i64::MAX).metered(EXPRESSION_COST_MAX, |meter| {
            visit_constants(meter, self.tree, &mut outcome);
            Ok(())
        });
        outcome
    }
}

/// Evaluates the conversions of constants and validates literal patterns. Leaves the first error in `outcome`.
fn visit_constants(meter: &Meter<'_>, expr: &Expr, outcome: &mut Result<(), String>) {
    if let Kind::Call { name, arguments, is_method, .. } = &*expr.kind
        && outcome.is_ok()
    {
        if expr.is_constant {
            // Repeated map keys are not a failed conversion.
            if let Err(error @ (Error::Failed(_) | Error::NoOverload)) = Evaluator::new(meter, &[], false).eval(expr)
                && &**name != "dyn"
            {
                *outcome = Err(error.message());
            }
            return;
        }
        // `validate` has covered the method `matches`.
        if let (("find" | "findAll", _) | ("matches", false), [_, pattern, ..]) = ((&**name, is_method), &**arguments) {
            *outcome = pattern.as_text().map_or(Ok(()), regexp::validate);
        }
    }
    expr.kind.for_each_child(&mut |child| visit_constants(meter, child, outcome));
}
