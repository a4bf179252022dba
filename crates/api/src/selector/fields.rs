//! Field selectors: `spec.nodeName=a,status.phase!=Running`.

use std::fmt;

use super::SelectorError;

/// Maximum length of a selector, in bytes. Such a long URL is already rejected earlier.
const TEXT_MAX: usize = 64 * 1024;

/// Fields that every kind supports.
const COMMON: [&str; 2] = ["metadata.name", "metadata.namespace"];

/// A requirement on one field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldRequirement {
    /// The dotted path of the field.
    pub field: String,
    /// `true` for `=`, `false` for `!=`.
    pub equal: bool,
    /// The value, unescaped.
    pub value: String,
}

/// A field selector: all requirements must hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fields(pub Vec<FieldRequirement>);

impl Fields {
    /// Parses the string form, as in `?fieldSelector=`. The empty string selects everything.
    ///
    /// # Errors
    /// Fails with upstream's message if the selector is invalid.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        if text.len() > TEXT_MAX {
            return Err(SelectorError(format!("selector is longer than {TEXT_MAX} bytes")));
        }

        let mut terms = split(text);
        // Upstream sorts the terms, which decides which of several errors is reported.
        terms.sort_unstable();

        let parse = |term: &str| {
            let (field, equal, value) = cut(term)
                .ok_or_else(|| SelectorError(format!("invalid selector: '{text}'; can't understand '{term}'")))?;
            Ok(FieldRequirement { field: field.to_owned(), equal, value: unescape(value)? })
        };
        terms.into_iter().filter(|term| !term.is_empty()).map(parse).collect::<Result<_, _>>().map(Self)
    }

    /// Returns whether fields, which must be sorted by name, match. An absent field is empty. Does not allocate.
    pub fn matches<K: AsRef<str>, V: AsRef<str>>(&self, fields: &[(K, V)]) -> bool {
        self.0.iter().all(|requirement| {
            let found = fields.binary_search_by(|(field, _)| field.as_ref().cmp(&requirement.field));
            let value = found.map_or("", |index| fields[index].1.as_ref());
            (value == requirement.value) == requirement.equal
        })
    }

    /// Checks that each field is `metadata.name`, `metadata.namespace` or accepted by `selectable`.
    ///
    /// # Errors
    /// Names the first unsupported field.
    pub fn check(&self, selectable: impl Fn(&str) -> bool) -> Result<(), SelectorError> {
        let known = |field: &str| COMMON.contains(&field) || selectable(field);
        match self.0.iter().find(|requirement| !known(&requirement.field)) {
            Some(unknown) => Err(SelectorError(format!("field label not supported: {}", unknown.field))),
            None => Ok(()),
        }
    }

    /// Returns whether the selector matches every object.
    #[must_use]
    pub fn is_everything(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the value that the selector requires for a field, if any.
    #[must_use]
    pub fn exact(&self, field: &str) -> Option<&str> {
        let found = self.0.iter().find(|requirement| requirement.equal && requirement.field == field);
        found.map(|requirement| requirement.value.as_str())
    }
}

impl fmt::Display for Fields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, requirement) in self.0.iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            let sign = if requirement.equal { "=" } else { "!=" };
            write!(f, "{comma}{}{sign}{}", requirement.field, escape(&requirement.value))?;
        }
        Ok(())
    }
}

/// Escapes a value for use in a field selector.
#[must_use]
pub fn escape(value: &str) -> String {
    let mut out = String::with_capacity(value.len());
    for c in value.chars() {
        if matches!(c, '\\' | ',' | '=') {
            out.push('\\');
        }
        out.push(c);
    }
    out
}

fn unescape(value: &str) -> Result<String, SelectorError> {
    const WHY: &str = "invalid field selector: ";
    let mut out = String::with_capacity(value.len());
    let mut chars = value.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some(c @ ('\\' | ',' | '=')) => out.push(c),
                other => {
                    let sequence: String = other.into_iter().collect();
                    return Err(SelectorError(format!("{WHY}invalid escape sequence: \\{sequence}")));
                }
            },
            ',' | '=' => return Err(SelectorError(format!("{WHY}unescaped character in value: {}", u32::from(c)))),
            c => out.push(c),
        }
    }
    Ok(out)
}

/// Splits a selector at unescaped commas.
fn split(text: &str) -> Vec<&str> {
    let mut terms = Vec::new();
    let mut start = 0;
    let mut escaped = false;
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b',' => {
                terms.push(&text[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }

    terms.push(&text[start..]);
    terms
}

/// Splits a term into the field, whether it tests for equality, and the still escaped value.
fn cut(term: &str) -> Option<(&str, bool, &str)> {
    term.char_indices().find_map(|(at, _)| {
        let (field, rest) = term.split_at(at);
        let unequal = rest.strip_prefix("!=").map(|value| (field, false, value));
        unequal.or_else(|| rest.strip_prefix("==").or_else(|| rest.strip_prefix('=')).map(|value| (field, true, value)))
    })
}
