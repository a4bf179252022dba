//! Parses the stages of a pipeline.

use api::matcher::Regexes;

use super::{LINE_FILTERS, ParseError, Parser};
use crate::Operator;
use crate::pipeline::{self, Condition, Conversion, Part, Pattern, Pipeline, Stage, Template};

/// Maximum nesting of parentheses in a label filter.
const DEPTH_MAX: usize = 8;

const NUMBER: Conversion = |text| text.parse().ok();

type Comparison = fn(&f64, &f64) -> bool;

const COMPARISONS: [(&str, Comparison); 7] = [
    (">=", f64::ge),
    ("<=", f64::le),
    ("==", f64::eq),
    ("!=", f64::ne),
    (">", f64::gt),
    ("<", f64::lt),
    ("=", f64::eq),
];

type Parsed<T> = Result<T, ParseError>;

/// Compiles the text of a pipeline.
pub(crate) fn compile(text: &str, regexes: &mut Regexes) -> Parsed<Pipeline> {
    let mut parser = Parser::new(text)?;
    let pipeline = parser.pipeline(Some(regexes))?;
    if parser.is_at_end() { Ok(pipeline) } else { Err(parser.unknown_stage()) }
}

impl Parser<'_> {
    /// Parses stages. Without `regexes`, it only checks the syntax, and leaves out what is slow to compile.
    pub(super) fn pipeline(&mut self, mut regexes: Option<&mut Regexes>) -> Parsed<Pipeline> {
        let mut stages = Vec::new();
        for count in 1.. {
            if let Some(operator) = self.one_of(&LINE_FILTERS) {
                let filter = self.filter(operator)?;
                let pattern = if filter.operator.is_regex() { filter.pattern } else { regex::escape(&filter.pattern) };
                let is_positive = matches!(operator, Operator::Is | Operator::Matches);
                stages.extend(self.regex(&pattern, &mut regexes)?.map(|regex| Stage::LineFilter(is_positive, regex)));
            } else if self.take("|") {
                self.named_stage(&mut stages, &mut regexes)?;
            } else {
                break;
            }
            self.check_count(stages.len().max(count))?;
        }

        Ok(Pipeline(stages))
    }

    /// Compiles a regex. Returns `None` without `regexes`, when only the syntax of the pipeline is checked.
    fn regex(
        &self,
        pattern: &str,
        regexes: &mut Option<&mut Regexes>,
    ) -> Parsed<Option<std::sync::Arc<regex::bytes::Regex>>> {
        regexes
            .as_mut()
            .map(|regexes| regexes.unanchored(pattern))
            .transpose()
            .map_err(|error| self.error(&error.to_string()))
    }

    /// Parses the stage after a `|`, and adds it to `stages`.
    fn named_stage(&mut self, stages: &mut Vec<Stage>, regexes: &mut Option<&mut Regexes>) -> Parsed<()> {
        let start = self.at;
        let name = self.word();
        let is_filter = name.is_empty()
            || ["=", "!=", "!~", "<", ">"].iter().any(|sign| self.remaining().trim_start().starts_with(sign));

        match name {
            "json" => stages.push(Stage::Json(self.fields()?)),
            "logfmt" => stages.push(Stage::Logfmt(self.fields()?)),
            _ if is_filter => {
                self.at = start;
                stages.push(Stage::LabelFilter(self.condition(regexes, 0)?));
            }
            "pattern" => stages.push(Stage::Pattern(Pattern::parse(&self.text()?).map_err(|why| self.error(&why))?)),
            "regexp" => {
                let pattern = self.text()?;
                stages.extend(self.regex(&pattern, regexes)?.map(Stage::Regexp));
            }
            "line_format" => stages.push(Stage::LineFormat(self.template()?)),
            "label_format" => self.label_format(stages)?,
            "drop" => stages.push(Stage::Drop(self.names()?)),
            "keep" => stages.push(Stage::Keep(self.names()?)),
            "unwrap" => stages.push(self.unwrap()?),
            _ => {
                let supported =
                    "json, logfmt, pattern, regexp, line_format, label_format, drop, keep, unwrap or a filter";
                return Err(self.error(&format!("the stage {name:?} is not supported: use {supported}")));
            }
        }

        Ok(())
    }

    /// Parses `label` and `label="field"`, separated by commas.
    fn fields(&mut self) -> Parsed<Vec<(String, String)>> {
        let mut fields = Vec::new();
        while let label = self.word().to_owned()
            && !label.is_empty()
        {
            fields.push((label.clone(), if self.take("=") { self.text()? } else { label }));
            self.check_count(fields.len())?;
            self.take(",");
        }

        Ok(fields)
    }

    fn names(&mut self) -> Parsed<Vec<String>> {
        let fields = self.fields()?;
        if fields.is_empty() || fields.iter().any(|(label, field)| label != field) {
            return Err(self.error("label names are expected"));
        }

        Ok(fields.into_iter().map(|(label, _)| label).collect())
    }

    fn label_format(&mut self, stages: &mut Vec<Stage>) -> Parsed<()> {
        loop {
            let label = self.word().to_owned();
            if label.is_empty() || !self.take("=") {
                return Err(self.error("expected new=old or new=\"template\""));
            }

            match self.word().to_owned() {
                old if old.is_empty() => stages.push(Stage::LabelFormat(label, self.template()?)),
                old => {
                    // `new=old` renames the label.
                    let value = Template(vec![Part::Value(Some(old.clone()), Vec::new())]);
                    stages.extend([Stage::LabelFormat(label, value), Stage::Drop(vec![old])]);
                }
            }

            if !self.take(",") {
                return Ok(());
            }
        }
    }

    /// Parses the argument of `unwrap`: `label`, `duration(label)` or `bytes(label)`.
    fn unwrap(&mut self) -> Parsed<Stage> {
        let first = self.word();
        let (label, convert) = match (self.take("("), first) {
            (false, _) => (first, Some(NUMBER)),
            (_, "duration" | "duration_seconds") => {
                (self.word(), self.take(")").then_some(pipeline::seconds as Conversion))
            }
            (_, "bytes") => (self.word(), self.take(")").then_some(pipeline::bytes as Conversion)),
            _ => (first, None),
        };

        let stage = convert.filter(|_| !label.is_empty()).map(|convert| Stage::Unwrap(label.to_owned(), convert));
        self.has_unwrap = true;
        stage.ok_or_else(|| self.error("expected a label, duration(label) or bytes(label)"))
    }

    /// Parses comparisons that are joined with `and`, `,` and `or`.
    fn condition(&mut self, regexes: &mut Option<&mut Regexes>, depth: usize) -> Parsed<Condition> {
        let mut any = Vec::new();
        let mut all = Vec::new();
        loop {
            if depth < DEPTH_MAX && self.take("(") {
                all.push(self.condition(regexes, depth + 1)?);
                if !self.take(")") {
                    return Err(self.error("expected \")\""));
                }
            } else {
                all.extend(self.comparison(regexes)?);
            }

            if self.take("or") {
                any.push(Condition::All(std::mem::take(&mut all)));
            } else if !self.take("and") && !self.take(",") {
                any.push(Condition::All(all));
                return Ok(Condition::Any(any));
            }
        }
    }

    /// Parses the comparison of a label with a string or, failing that, with a number, duration or size. Without
    /// `regexes`, a string comparison is only checked, and the result is `None`.
    fn comparison(&mut self, regexes: &mut Option<&mut Regexes>) -> Parsed<Option<Condition>> {
        let start = self.at;
        let matcher_error = match self.matcher() {
            Ok(matcher) => {
                let compiled = regexes.as_mut().map(|regexes| Condition::of_matcher(matcher, regexes));
                return compiled.transpose().map_err(|why| self.error(&why));
            }
            Err(error) => error,
        };

        self.at = start;
        let label = self.word().to_owned();
        let Some((_, compare)) = COMPARISONS.into_iter().find(|(sign, _)| !label.is_empty() && self.take(sign)) else {
            return Err(matcher_error);
        };

        self.skip_whitespace();
        let text =
            self.remaining().split(|c: char| !c.is_alphanumeric() && !".-".contains(c)).next().unwrap_or_default();
        let found = [NUMBER, pipeline::seconds, pipeline::bytes]
            .into_iter()
            .find_map(|convert| Some((convert, convert(text)?)));
        let (convert, constant) =
            found.ok_or_else(|| self.error("a quoted string, number, duration or size is expected"))?;

        self.at += text.len();
        Ok(Some(Condition::Number(label, convert, compare, constant)))
    }

    /// Parses a quoted Go template into its literal text and its `{{ }}` actions.
    fn template(&mut self) -> Parsed<Template> {
        let text = self.text()?;
        let mut pieces = text.split("{{");
        let mut parts = vec![Part::Text(pieces.next().unwrap_or_default().to_owned())];

        for piece in pieces {
            let parsed =
                piece.split_once("}}").and_then(|(inner, after)| Some([action(inner)?, Part::Text(after.to_owned())]));
            parts.extend(parsed.ok_or_else(|| {
                self.error("a template supports only {{ .label }} and {{ __line__ }}, with the functions upper, lower and trim")
            })?);
        }

        Ok(Template(parts))
    }
}

/// Parses the text between `{{` and `}}`. Returns `None` if it uses anything unsupported.
fn action(text: &str) -> Option<Part> {
    let mut steps = text.split('|').map(str::trim);
    let label = match steps.next()? {
        "__line__" => None,
        field => Some(
            field
                .strip_prefix('.')
                .filter(|name| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'))?
                .to_owned(),
        ),
    };

    let function = |name: &str| -> Option<fn(&str) -> String> {
        match name {
            "upper" | "ToUpper" => Some(str::to_uppercase),
            "lower" | "ToLower" => Some(str::to_lowercase),
            "trim" | "TrimSpace" => Some(|text| text.trim().to_owned()),
            _ => None,
        }
    };

    Some(Part::Value(label, steps.map(function).collect::<Option<_>>()?))
}
