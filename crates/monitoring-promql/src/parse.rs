//! A precedence-climbing PromQL parser.
//!
//! See <https://prometheus.io/docs/prometheus/latest/querying/basics/>.

use api::matcher::{Matcher, Operator};

use crate::ast::{Aggregate, Binary, Cardinality, Expr, Grouping, Selector, Subquery};
use crate::lexer::{Token, tokens};
use crate::{NAME, QueryError, aggregate, functions};

/// Maximum length of a query or rule expression.
const QUERY_BYTES_MAX: usize = 16 << 10;

/// Maximum number of labels in one `by`, `without`, `on`, `ignoring` or `group_left` list. Each series is compared with
/// all of them.
const LABEL_LIST_MAX: usize = 64;

/// Longest range, step or offset, in milliseconds: about 300 years. Sums of nested durations cannot overflow.
const DURATION_MAX: i64 = 10_000_000_000_000;

/// Maximum nesting depth.
const DEPTH_MAX: usize = 50;

/// Maximum number of binary operators. A chain of them is as deep as it is long.
const OPERATORS_MAX: usize = 100;

/// Binary operators and their precedence.
const OPERATORS: &[(&str, u8)] = &[
    ("or", 1),
    ("and", 2),
    ("unless", 2),
    ("==", 3),
    ("!=", 3),
    (">=", 3),
    ("<=", 3),
    (">", 3),
    ("<", 3),
    ("+", 4),
    ("-", 4),
    ("*", 5),
    ("/", 5),
    ("%", 5),
    ("atan2", 5),
    (POWER, 6),
];

/// Right-associative, and binds more tightly than a unary sign.
const POWER: &str = "^";

/// The lowest precedence within the operand of a unary sign: `-a ^ b` is `-(a ^ b)`, but `-a * b` is `(-a) * b`.
const SIGN: u8 = 6;

/// Parses a query.
pub(crate) fn parse(query: &str) -> Result<Expr, QueryError> {
    if query.len() > QUERY_BYTES_MAX {
        return Err(QueryError::Parse(format!("it has more than {QUERY_BYTES_MAX} bytes")));
    }

    let mut parser = Parser { tokens: tokens(query)?, at: 0, depth: 0, operators: 0 };
    let expr = parser.expr(0)?;
    if parser.at < parser.tokens.len() { Err(parser.unexpected("end of the query")) } else { Ok(expr) }
}

struct Parser {
    tokens: Vec<(usize, Token)>,
    at: usize,
    depth: usize,
    operators: usize,
}

impl Parser {
    fn peek(&self) -> Option<&Token> {
        self.tokens.get(self.at).map(|(_, token)| token)
    }

    fn error(&self, why: &str) -> QueryError {
        let at = self.tokens.get(self.at).or(self.tokens.last()).map_or(1, |(at, _)| *at);
        QueryError::Parse(format!("{at}: parse error: {why}"))
    }

    fn unexpected(&self, expected: &str) -> QueryError {
        let found = match self.peek() {
            None => "end of the query".to_owned(),
            Some(Token::Word(word)) => format!("{word:?}"),
            Some(Token::Sign(sign)) => format!("{sign:?}"),
            Some(Token::Text(_)) => "text".to_owned(),
            Some(Token::Number(_) | Token::Duration(_)) => "a number".to_owned(),
        };
        self.error(&format!("unexpected {found}, expected {expected}"))
    }

    /// Consumes the next token if it is this sign. Returns whether it was.
    fn eat(&mut self, sign: &str) -> bool {
        let is_next = matches!(self.peek(), Some(Token::Sign(next)) if *next == sign);
        self.at += usize::from(is_next);
        is_next
    }

    fn expect_sign(&mut self, sign: &str) -> Result<(), QueryError> {
        if self.eat(sign) { Ok(()) } else { Err(self.unexpected(&format!("{sign:?}"))) }
    }

    /// Consumes a keyword, ignoring case.
    fn eat_keyword(&mut self, word: &str) -> bool {
        let is_next = matches!(self.peek(), Some(Token::Word(next)) if next.eq_ignore_ascii_case(word));
        self.at += usize::from(is_next);
        is_next
    }

    /// Returns the next token and its precedence if it is a binary operator, without consuming it.
    fn operator(&self) -> Option<(&'static str, u8)> {
        let name = match self.peek()? {
            Token::Word(word) => word.to_ascii_lowercase(),
            Token::Sign(sign) => (*sign).to_owned(),
            _ => return None,
        };
        OPERATORS.iter().find(|(known, _)| *known == name).copied()
    }

    /// Parses an expression whose operators have at least precedence `precedence_min`.
    fn expr(&mut self, precedence_min: u8) -> Result<Expr, QueryError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(self.error(&format!("expression is nested more than {DEPTH_MAX} levels deep")));
        }

        let mut left = if self.eat("-") {
            Expr::Negative(Box::new(self.expr(SIGN)?))
        } else {
            self.eat("+");
            self.operand()?
        };

        while let Some((operator, precedence)) = self.operator().filter(|(_, precedence)| *precedence >= precedence_min)
        {
            self.at += 1;
            self.operators += 1;
            if self.operators > OPERATORS_MAX {
                return Err(self.error(&format!("more than {OPERATORS_MAX} operators")));
            }

            let is_bool = self.eat_keyword("bool");
            let matching = self.grouping(["on", "ignoring"])?;
            let card = match matching.is_some() {
                true if self.eat_keyword("group_left") => Cardinality::ManyToOne(self.optional_labels()?),
                true if self.eat_keyword("group_right") => Cardinality::OneToMany(self.optional_labels()?),
                _ => Cardinality::OneToOne,
            };

            let right = self.expr(if operator == POWER { precedence } else { precedence + 1 })?;
            left = Expr::Binary(Box::new(Binary { operator, left, right, is_bool, matching, card }));
        }

        self.depth -= 1;
        Ok(left)
    }

    /// Parses an operand of a binary operator, with any range, subquery or `offset` after it.
    fn operand(&mut self) -> Result<Expr, QueryError> {
        let token = self.peek().cloned();
        let expected = "an expression";
        let mut expr = match token {
            Some(Token::Number(number)) => self.consume_as(Expr::Number(number)),
            // As in Prometheus 3, a duration is a number of seconds.
            Some(Token::Duration(millis)) => self.consume_as(Expr::Number(millis as f64 / 1000.0)),
            Some(Token::Text(text)) => self.consume_as(Expr::Text(text)),
            Some(Token::Sign("{")) => Expr::Selector(self.selector(None)?),
            Some(Token::Sign("(")) => {
                self.at += 1;
                let inner = self.expr(0)?;
                self.expect_sign(")")?;
                inner
            }
            Some(Token::Word(word)) => {
                self.at += 1;
                self.named(word)?
            }
            _ => return Err(self.unexpected(expected)),
        };

        while self.eat("[") {
            expr = self.range(expr)?;
        }
        if self.eat_keyword("offset") {
            let is_back = !self.eat("-");
            let offset = self.duration()?;
            self.set_offset(&mut expr, if is_back { offset } else { -offset })?;
        }

        if matches!(self.peek(), Some(Token::Sign("@"))) {
            return Err(QueryError::Unsupported("the modifier \"@\"".to_owned()));
        }
        Ok(expr)
    }

    /// Consumes the token from which `expr` was made, and returns `expr`.
    fn consume_as(&mut self, expr: Expr) -> Expr {
        self.at += 1;
        expr
    }

    /// Parses what starts with a name: an aggregation, a function call or a selector.
    fn named(&mut self, word: String) -> Result<Expr, QueryError> {
        let lower = word.to_ascii_lowercase();
        let is_call = matches!(self.peek(), Some(Token::Sign("(")));
        let is_grouping = |word: &str| word.eq_ignore_ascii_case("by") || word.eq_ignore_ascii_case("without");
        let is_grouped = matches!(self.peek(), Some(Token::Word(next)) if is_grouping(next));

        if aggregate::is_known(&lower) && (is_call || is_grouped) {
            return self.aggregate(lower);
        }
        if !is_call {
            return Ok(Expr::Selector(self.selector(Some(word))?));
        }
        if !functions::is_known(&word) {
            return Err(QueryError::Unsupported(format!("the function {word:?}")));
        }

        Ok(Expr::Call(word, self.arguments()?))
    }

    fn aggregate(&mut self, name: String) -> Result<Expr, QueryError> {
        // The grouping may stand before or after the arguments.
        let before = self.grouping(["by", "without"])?;
        let mut arguments = self.arguments()?;
        let grouping = if before.is_some() { before } else { self.grouping(["by", "without"])? };

        let expected = if aggregate::has_parameter(&name) { 2 } else { 1 };
        let expr = arguments.pop().filter(|_| arguments.len() + 1 == expected);
        let expr =
            expr.ok_or_else(|| self.error(&format!("wrong number of arguments for {name}, expected {expected}")))?;

        Ok(Expr::Aggregate(Box::new(Aggregate { name, expr, parameter: arguments.pop(), grouping })))
    }

    fn arguments(&mut self) -> Result<Vec<Expr>, QueryError> {
        self.expect_sign("(")?;
        let mut arguments = Vec::new();
        while !self.eat(")") {
            if !arguments.is_empty() {
                self.expect_sign(",")?;
            }
            arguments.push(self.expr(0)?);
        }

        Ok(arguments)
    }

    /// Parses a list of labels after one of two keywords, such as `by` and `without`. Returns `None` if neither
    /// follows.
    fn grouping(&mut self, [only, except]: [&str; 2]) -> Result<Option<Grouping>, QueryError> {
        let is_only = self.eat_keyword(only);
        if !is_only && !self.eat_keyword(except) {
            return Ok(None);
        }

        Ok(Some(Grouping { is_only, labels: self.labels()? }))
    }

    fn optional_labels(&mut self) -> Result<Vec<String>, QueryError> {
        if matches!(self.peek(), Some(Token::Sign("("))) { self.labels() } else { Ok(Vec::new()) }
    }

    fn labels(&mut self) -> Result<Vec<String>, QueryError> {
        self.expect_sign("(")?;
        let mut labels = Vec::new();
        while !self.eat(")") {
            if labels.len() == LABEL_LIST_MAX {
                return Err(self.error(&format!("more than {LABEL_LIST_MAX} labels in a list")));
            }

            labels.push(self.label()?);
            if !self.eat(",") {
                self.expect_sign(")")?;
                break;
            }
        }

        Ok(labels)
    }

    fn label(&mut self) -> Result<String, QueryError> {
        match self.peek().cloned() {
            Some(Token::Word(name) | Token::Text(name)) => {
                self.at += 1;
                Ok(name)
            }
            _ => Err(self.unexpected("a label")),
        }
    }

    /// Parses the optional matchers in braces. `name` is the metric name before them.
    fn selector(&mut self, name: Option<String>) -> Result<Selector, QueryError> {
        let named = |value: String| Matcher { label: NAME.to_owned(), operator: Operator::Is, value };
        let mut matchers: Vec<Matcher> = name.into_iter().map(named).collect();
        if self.eat("{") {
            while !self.eat("}") {
                let label = self.label()?;
                let operators = [
                    ("=", Operator::Is),
                    ("!=", Operator::IsNot),
                    ("=~", Operator::Matches),
                    ("!~", Operator::MatchesNot),
                ];
                match operators.into_iter().find(|(sign, _)| self.eat(sign)) {
                    Some((_, operator)) => {
                        let Some(Token::Text(value)) = self.peek().cloned() else {
                            return Err(self.unexpected("text"));
                        };
                        self.at += 1;
                        matchers.push(Matcher { label, operator, value });
                    }
                    // A quoted metric name.
                    None if matchers.is_empty() => matchers.push(named(label)),
                    None => return Err(self.unexpected("one of =, !=, =~ and !~")),
                }
                if !self.eat(",") {
                    self.expect_sign("}")?;
                    break;
                }
            }
        }

        // At least one matcher must require a label to be present, as `{__name__!=""}` from Grafana's metrics browser
        // does.
        let is_positive = |matcher: &Matcher| matches!(matcher.operator, Operator::Is | Operator::Matches);
        if matchers.iter().all(|matcher| is_positive(matcher) == matcher.value.is_empty()) {
            return Err(self.error("vector selector must contain at least one non-empty matcher"));
        }

        Ok(Selector { matchers, offset: 0 })
    }

    fn duration(&mut self) -> Result<i64, QueryError> {
        let millis = match self.peek() {
            Some(Token::Duration(millis)) if *millis > DURATION_MAX => return Err(self.error("duration out of range")),
            Some(Token::Duration(millis)) => *millis,
            Some(Token::Number(seconds)) if (0.0..1e10).contains(seconds) => (seconds * 1000.0) as i64,
            _ => return Err(self.unexpected("a duration such as 5m")),
        };

        self.at += 1;
        Ok(millis)
    }

    /// Parses the range or subquery after `[`.
    fn range(&mut self, expr: Expr) -> Result<Expr, QueryError> {
        let range = self.duration()?;
        if range == 0 {
            return Err(self.error("duration must be greater than 0"));
        }

        if self.eat(":") {
            // This also keeps `a[1:][1:]...` from nesting without passing the depth check.
            if matches!(expr, Expr::Range(..) | Expr::Subquery(_)) {
                return Err(self.error("subquery is only allowed on an instant vector"));
            }
            let step = if matches!(self.peek(), Some(Token::Sign("]"))) { None } else { Some(self.duration()?) };
            self.expect_sign("]")?;
            return Ok(Expr::Subquery(Box::new(Subquery { expr, range, step, offset: 0 })));
        }

        self.expect_sign("]")?;
        match expr {
            Expr::Selector(selector) => Ok(Expr::Range(selector, range)),
            _ => Err(self.error("ranges only allowed for vector selectors")),
        }
    }

    fn set_offset(&self, expr: &mut Expr, by: i64) -> Result<(), QueryError> {
        match expr {
            Expr::Selector(selector) | Expr::Range(selector, _) => selector.offset = by,
            Expr::Subquery(sub) => sub.offset = by,
            _ => return Err(self.error(
                "offset modifier must be preceded by an instant vector selector or range vector selector or a subquery",
            )),
        }
        Ok(())
    }
}
