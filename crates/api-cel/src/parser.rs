//! A recursive descent parser for CEL. It takes linear time, and limits both its own recursion and the height of the tree.
//! Spec: <https://github.com/google/cel-spec/blob/master/doc/langdef.md#syntax>.

mod lexer;
mod macros;

use std::collections::BTreeSet;

use lexer::Token;

use crate::ast::{CompileError, Element, Expr, Kind, Name, Operator, Selection};
use crate::value::{self, Value};
use crate::{library, names};

/// Maximum nesting depth of brackets and conditionals. Each level takes several stack frames of the parser.
pub(crate) const NESTING_MAX: u32 = 100;

/// Maximum height of the syntax tree, as upstream. The checker and the evaluator recurse this deep.
pub(crate) const HEIGHT_MAX: u32 = 250;

/// Binary operators and their precedence.
const OPERATORS: &[(&str, Operator, u8)] = &[
    ("==", Operator::Equal, 1),
    ("!=", Operator::NotEqual, 1),
    ("<", Operator::Less, 1),
    ("<=", Operator::LessOrEqual, 1),
    (">", Operator::Greater, 1),
    (">=", Operator::GreaterOrEqual, 1),
    ("in", Operator::In, 1),
    ("+", Operator::Add, 2),
    ("-", Operator::Subtract, 2),
    ("*", Operator::Multiply, 3),
    ("/", Operator::Divide, 3),
    ("%", Operator::Remainder, 3),
];

/// Functions that upstream applies once if their argument is constant.
const CONVERSIONS: &[&str] =
    &["bool", "bytes", "double", "duration", "dyn", "int", "string", "timestamp", "type", "uint"];

type Parsed<T = Expr> = Result<T, CompileError>;

struct Parser<'a> {
    source: &'a str,
    tokens: Vec<(usize, Token<'a>)>,
    next: usize,
    nesting: u32,
    variables: BTreeSet<Name>,
}

/// The tree of an expression, and the names of the variables in it.
pub(crate) fn parse(source: &str) -> Parsed<(Expr, BTreeSet<Name>)> {
    let mut parser = Parser { source, tokens: lexer::tokens(source)?, next: 0, nesting: 0, variables: BTreeSet::new() };
    let tree = parser.expression()?;
    match parser.peek() {
        Token::End => Ok((tree, parser.variables)),
        _ => Err(parser.unexpected("<EOF>")),
    }
}

/// Builds an expression, with its height and whether it is constant. Fails if the tree gets too high.
fn node(at: usize, kind: Kind) -> Parsed {
    let mut height = 1;
    let mut is_constant = match &kind {
        Kind::Literal(_) | Kind::List { .. } | Kind::Map { message: None, .. } => true,
        Kind::Ident(name) => value::TYPE_NAMES.contains(&&**name),
        Kind::Call { name, arguments, .. } => arguments.len() == 1 && CONVERSIONS.contains(&&**name),
        _ => false,
    };

    if !matches!(kind, Kind::List { value: Some(_), .. }) {
        kind.for_each_child(&mut |child| {
            height = height.max(child.height + 1);
            is_constant &= child.is_constant;
        });
    }

    if height > HEIGHT_MAX {
        return Err(CompileError::new(at, format!("expression is more than {HEIGHT_MAX} operations deep")));
    }
    Ok(Expr { at, height, is_constant, kind: Box::new(kind) })
}

/// `a.b.c`, if the expression is only a dotted name.
fn dotted(expr: &Expr) -> Option<String> {
    match &*expr.kind {
        Kind::Ident(name) => Some(name.to_string()),
        Kind::Select { operand, field, mode: Selection::Plain } => Some(dotted(operand)? + "." + field),
        _ => None,
    }
}

impl<'a> Parser<'a> {
    fn peek(&self) -> &Token<'a> {
        &self.tokens[self.next].1
    }

    fn at(&self) -> usize {
        self.tokens[self.next].0
    }

    fn sees(&self, symbol: &str) -> bool {
        matches!(self.peek(), Token::Symbol(next) if *next == symbol)
    }

    fn eat(&mut self, symbol: &str) -> bool {
        let found = self.sees(symbol);
        self.next += usize::from(found);
        found
    }

    fn expect(&mut self, symbol: &str) -> Parsed<()> {
        if self.eat(symbol) { Ok(()) } else { Err(self.unexpected(&format!("'{symbol}'"))) }
    }

    fn unexpected(&self, expected: &str) -> CompileError {
        let found = self.tokens.get(self.next + 1).map_or("<EOF>", |(end, _)| self.source[self.at()..*end].trim());
        CompileError::new(self.at(), format!("Syntax error: mismatched input '{found:.40}' expecting {expected}"))
    }

    fn identifier(&mut self) -> Parsed<&'a str> {
        let Token::Ident(name) = *self.peek() else { return Err(self.unexpected("IDENTIFIER")) };
        self.next += 1;
        Ok(name)
    }

    fn expression(&mut self) -> Parsed {
        self.nesting += 1;
        if self.nesting > NESTING_MAX {
            return Err(CompileError::new(self.at(), format!("expression is nested more than {NESTING_MAX} deep")));
        }

        let mut expr = self.logic(true)?;
        if self.sees("?") {
            expr = self.conditional(expr)?;
        }

        self.nesting -= 1;
        Ok(expr)
    }

    fn conditional(&mut self, condition: Expr) -> Parsed {
        let at = self.at();
        self.expect("?")?;
        let then = self.expression()?;
        self.expect(":")?;
        node(at, Kind::Conditional([condition, then, self.expression()?]))
    }

    /// A chain of `||` if `decisive` is true, else of `&&`. Chains are flat, so their length adds no height.
    fn logic(&mut self, decisive: bool) -> Parsed {
        let mut operands = Vec::new();
        let mut at = None;
        loop {
            let operand = if decisive { self.logic(false) } else { self.binary(1) }?;

            let here = self.at();
            let continues = self.eat(if decisive { "||" } else { "&&" });
            if !continues && operands.is_empty() {
                return Ok(operand);
            }

            operands.push(operand);
            let at = *at.get_or_insert(here);
            if !continues {
                return node(at, Kind::Logic { decisive, operands });
            }
        }
    }

    /// Parses operands joined by binary operators whose precedence is at least `lowest`. They associate to the left.
    fn binary(&mut self, lowest: u8) -> Parsed {
        let mut left = self.unary()?;
        while let Some((_, operator, level)) =
            OPERATORS.iter().find(|&&(symbol, _, level)| level >= lowest && self.sees(symbol))
        {
            let at = self.at();
            self.next += 1;
            left = node(at, Kind::Binary(*operator, left, self.binary(level + 1)?))?;
        }
        Ok(left)
    }

    fn unary(&mut self) -> Parsed {
        let at = self.at();
        let symbol = if self.sees("!") { "!" } else { "-" };
        // As upstream, a pair of equal unary operators cancels out.
        let mut is_odd = false;
        while self.eat(symbol) {
            is_odd = !is_odd;
        }

        // A minus sign before a number is part of the literal.
        let is_number = matches!(self.peek(), Token::Int(_) | Token::Literal(Value::Double(_)));
        let is_negative = is_odd && symbol == "-" && is_number;
        let mut operand = if is_negative { self.literal(at, true) } else { self.primary() }?;

        while [".", "[", "{"].iter().any(|symbol| self.sees(symbol)) {
            operand = self.postfix(operand)?;
        }

        match symbol {
            _ if !is_odd || is_negative => Ok(operand),
            "!" => node(at, Kind::Not(operand)),
            _ => node(at, Kind::Negate(operand)),
        }
    }

    fn primary(&mut self) -> Parsed {
        let at = self.at();
        if self.eat("(") {
            let inner = self.expression()?;
            return self.expect(")").map(|()| inner);
        }
        if self.eat("[") {
            return self.list(at);
        }
        if self.eat("{") {
            return self.map(at, None);
        }
        if self.eat(".") || matches!(self.peek(), Token::Ident(_)) {
            return self.name();
        }
        self.literal(at, false)
    }

    fn literal(&mut self, at: usize, is_negative: bool) -> Parsed {
        let value = match self.peek() {
            Token::Literal(Value::Double(number)) if is_negative => Value::Double(-number),
            Token::Literal(value) => value.clone(),
            Token::Int(number) => {
                let number = i64::try_from(i128::from(*number) * if is_negative { -1 } else { 1 });
                Value::Int(number.map_err(|_| CompileError::new(at, "invalid int literal"))?)
            }
            _ => return Err(self.unexpected("an expression")),
        };

        self.next += 1;
        node(at, Kind::Literal(value))
    }

    /// A variable, or a call of a global function.
    fn name(&mut self) -> Parsed {
        let at = self.at();
        let name = self.identifier()?;

        if names::is_reserved(name) {
            return Err(CompileError::new(at, format!("reserved identifier: {name}")));
        }
        if self.sees("(") {
            return self.call(name, None);
        }

        // Interned, because the evaluator compares the names of local variables by address.
        let name = self.variables.get(name).cloned().unwrap_or_else(|| name.into());
        self.variables.insert(name.clone());
        node(at, Kind::Ident(name))
    }

    /// Parses one suffix of `operand`: an index, the fields of a message, a method call or a selection.
    fn postfix(&mut self, operand: Expr) -> Parsed {
        let at = self.at();
        if self.eat("[") {
            let optional = self.eat("?");
            let index = self.expression()?;
            self.expect("]")?;
            return node(at, Kind::Index { operand, index, optional });
        }

        if self.sees("{") {
            return self.message(&operand);
        }

        self.expect(".")?;
        let optional = self.eat("?");
        let field = self.identifier()?;
        if !optional && self.sees("(") { self.call(field, Some(operand)) } else { select(at, operand, field, optional) }
    }

    /// The messages that a policy can construct are a JSON Patch operation and parts of an object. Both become maps.
    fn message(&mut self, name: &Expr) -> Parsed {
        let at = self.at();
        match dotted(name) {
            Some(name) if name == "JSONPatch" || name.split('.').next() == Some("Object") => {
                self.expect("{")?;
                self.map(at, Some(name.into()))
            }
            Some(name) => Err(CompileError::new(at, format!("undeclared reference to '{name}' (in container '')"))),
            None => Err(self.unexpected("an operator")),
        }
    }

    fn call(&mut self, name: &str, receiver: Option<Expr>) -> Parsed {
        let at = self.at();
        let mut arguments = Vec::new();
        self.expect("(")?;
        while !self.eat(")") {
            if !arguments.is_empty() {
                self.expect(",")?;
            }
            arguments.push(self.expression()?);
        }

        call(at, name, receiver, arguments)
    }

    /// Whether a list or map ends here. Otherwise consumes the comma that precedes every item but the first.
    fn closes(&mut self, bracket: &str, is_first: bool) -> Parsed<bool> {
        if is_first && self.eat(",") {
            return self.expect(bracket).map(|()| true);
        }
        if !is_first && !self.sees(bracket) {
            self.expect(",")?;
        }

        Ok(self.eat(bracket))
    }

    fn list(&mut self, at: usize) -> Parsed {
        let mut items = Vec::new();
        while !self.closes("]", items.is_empty())? {
            items.push(Element { optional: self.eat("?"), value: self.expression()? });
        }

        list(at, items)
    }

    fn map(&mut self, at: usize, message: Option<Name>) -> Parsed {
        let mut entries = Vec::new();
        while !self.closes("}", entries.is_empty())? {
            let optional = self.eat("?");
            let key = if message.is_some() { self.field_name() } else { self.expression() }?;
            self.expect(":")?;
            entries.push((key, Element { optional, value: self.expression()? }));
        }

        node(at, Kind::Map { entries, message })
    }

    fn field_name(&mut self) -> Parsed {
        let field = self.identifier()?;
        node(self.at(), Kind::Literal(Value::text(field)))
    }
}

/// Builds a list. If all items are literals, its value is computed now, once.
fn list(at: usize, items: Vec<Element>) -> Parsed {
    let constant = |item: &Element| match &*item.value.kind {
        Kind::Literal(value) if !item.optional => Some(value.clone()),
        _ => None,
    };
    let constants: Option<Vec<Value>> = items.iter().map(constant).collect();
    node(at, Kind::List { items, value: constants.map(Value::list) })
}

/// Builds a selection, or a type literal if `operand.field` spells a qualified type name such as `net.IP`.
fn select(at: usize, operand: Expr, field: &str, optional: bool) -> Parsed {
    let is_qualified_type = |name: &&&str| {
        let parts = name.rsplit_once('.').filter(|(_, last)| *last == field && operand.height <= 2);
        parts.is_some_and(|(package, _)| dotted(&operand).is_some_and(|written| written == package))
    };

    if let Some(name) = value::TYPE_NAMES.iter().find(is_qualified_type) {
        return node(at, Kind::Literal(Value::Type(name)));
    }

    let mode = if optional { Selection::Optional } else { Selection::Plain };
    node(at, Kind::Select { operand, field: field.into(), mode })
}

/// Builds a call or expands a macro. In `sets.contains(a, b)`, what looks like a receiver is part of the function's
/// name. A real receiver becomes the first argument.
fn call(at: usize, name: &str, receiver: Option<Expr>, mut arguments: Vec<Expr>) -> Parsed {
    let qualified = match receiver.as_ref().map(|receiver| &*receiver.kind) {
        Some(Kind::Ident(prefix)) => Some(format!("{prefix}.{name}")),
        _ => None,
    };

    let qualified = qualified.filter(|name| name == "cel.bind" || library::find(name).is_some());
    let is_method = receiver.is_some() && qualified.is_none();
    arguments.splice(..0, receiver.filter(|_| is_method));

    let name = qualified.as_deref().unwrap_or(name);
    let kind = match macros::find(name, is_method, arguments.len()) {
        Some(found) => found.expand(at, arguments)?,
        None => Kind::Call { name: name.into(), function: library::find(name), is_method, arguments },
    };
    node(at, kind)
}
