//! One difference between Mesh and a reference, in the form that all suites share.

use std::collections::BTreeSet;
use std::fmt;

/// The value of something that only the other side has.
pub(crate) const ABSENT: &str = "(absent)";

/// Named values. A name may occur more than once.
pub(crate) type Fields = Vec<(&'static str, String)>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Difference {
    /// The position in the report. The most serious differences have the lowest.
    pub(crate) rank: u8,
    /// A description without the case's own values, by which the report groups differences.
    pub(crate) cause: String,
    /// The name of the case.
    pub(crate) case: String,
    /// Labels of the case. The report prints those that a whole group shares.
    pub(crate) traits: BTreeSet<String>,
    /// The input, such as the request, for the report and for rules.
    pub(crate) inputs: Fields,
    /// Further values for rules, which are not printed.
    pub(crate) properties: Fields,
    pub(crate) reference: String,
    pub(crate) mesh: String,
    /// The texts that a rule's `except` compares, if not `reference` and `mesh`.
    pub(crate) normal_forms: Option<[String; 2]>,
    /// Whether the difference fails the run even if a rule covers it.
    pub(crate) is_inexcusable: bool,
}

impl Difference {
    /// Returns the values of a field that a rule names.
    pub(crate) fn values(&self, field: &str) -> Vec<&str> {
        match field {
            "cause" => vec![&self.cause],
            "case" => vec![&self.case],
            "reference" => vec![&self.reference],
            "mesh" => vec![&self.mesh],
            "traits" => self.traits.iter().map(String::as_str).collect(),
            _ => {
                let fields = self.inputs.iter().chain(&self.properties);
                fields.filter(|(name, _)| *name == field).map(|(_, value)| value.as_str()).collect()
            }
        }
    }

    pub(crate) fn input_size(&self) -> usize {
        self.inputs.iter().map(|(_, value)| value.len()).sum()
    }
}

/// Prints one line for each value. A precision limits the length of the values.
impl fmt::Display for Difference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = vec![("case", &self.case)];
        lines.extend(self.inputs.iter().map(|(name, value)| (*name, value)));
        lines.extend([("reference", &self.reference), ("mesh", &self.mesh)]);

        for (name, value) in lines {
            let value: String = value.chars().take(out.precision().unwrap_or(usize::MAX)).collect();
            writeln!(out, "    {name:10} {}", value.replace('\n', "\\n"))?;
        }
        Ok(())
    }
}
