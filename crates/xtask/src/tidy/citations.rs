//! Checks that the decision records that code and documents cite exist.

use std::collections::BTreeSet;

use super::Rule;
use super::sources::Source;

/// The rules about citations.
pub(super) const RULES: &[Rule] = &[Rule {
    name: "decision records",
    reason: "a citation of a merged or deleted record leads nowhere",
    remedy: "cite the record that replaced it",
    is_error: true,
    find: |_, sources| dangling(sources),
}];

/// The length of a record's number.
const DIGITS: usize = 3;

fn dangling(sources: &[Source]) -> Vec<String> {
    let records: BTreeSet<&str> =
        sources.iter().filter_map(|source| source.path().strip_prefix("docs/adr/")?.get(..DIGITS)).collect();

    let mut found = Vec::new();
    for source in sources {
        let missing = cited(source.text()).filter(|number| !records.contains(number));
        found.extend(missing.map(|number| format!("{} cites ADR {number}", source.path())));
    }

    found
}

fn cited(text: &str) -> impl Iterator<Item = &str> {
    let numbers = text.split("ADR ").skip(1).filter_map(|rest| rest.get(..DIGITS));
    numbers.filter(|number| number.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_only_records_that_do_not_exist() {
        let text = format!("//! See ADR {:03}, ADR {:03} and the ADR index.", 1, 2);
        let sources = [Source::new("docs/adr/001-first.md", ""), Source::new("a.rs", &text)];

        assert_eq!(dangling(&sources), [format!("a.rs cites ADR {:03}", 2)]);
    }
}
