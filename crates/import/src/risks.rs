//! Refuses a stop while it has a risk that the user has not accepted.

use std::collections::BTreeSet;

use import_core::Risk;

use crate::report::{by_cause, print_section};
use crate::session::{Goal, Settings};
use crate::{Console, Error};

/// Prints the accepted risks, and fails if there are others. A run that only copies prints those too.
pub(crate) fn review(risks: &BTreeSet<Risk>, settings: &Settings, console: &dyn Console) -> Result<(), Error> {
    print_section(console, "Accepted", accepted(risks, &settings.accept));

    if settings.goal == Goal::Copy {
        print_section(console, "To fix or accept before the stop", open(risks, &settings.accept));
        return Ok(());
    }

    require_accepted(risks, &settings.accept)
}

pub(crate) fn require_accepted(risks: &BTreeSet<Risk>, names: &BTreeSet<String>) -> Result<(), Error> {
    let open = open(risks, names);
    if open.is_empty() { Ok(()) } else { Err(Error::Risks(open)) }
}

/// Describes the risks that the user has accepted.
pub(crate) fn accepted(risks: &BTreeSet<Risk>, names: &BTreeSet<String>) -> Vec<String> {
    by_cause(risks.iter().filter(|risk| risk.is_accepted(names)).map(|risk| (&risk.object, risk.message.clone())))
}

fn open(risks: &BTreeSet<Risk>, names: &BTreeSet<String>) -> Vec<String> {
    let explain = |risk: &Risk| match &risk.name {
        Some(name) => format!("{} [--accept {}]", risk.message, shell_word(name)),
        None => risk.message.clone(),
    };

    by_cause(risks.iter().filter(|risk| !risk.is_accepted(names)).map(|risk| (&risk.object, explain(risk))))
}

/// Quotes a name for pasting. A path can contain any character.
fn shell_word(name: &str) -> String {
    let is_plain = name.chars().all(|character| character.is_ascii_alphanumeric() || "-./:_".contains(character));
    if is_plain { name.to_owned() } else { format!("'{}'", name.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::core;

    #[test]
    fn only_its_exact_name_waives_a_risk_and_each_cause_has_one_line() {
        let risks = [
            ("a", Some("Pod/n/a"), "runs twice"),
            ("b", Some("Pod/n/b"), "runs twice"),
            ("c", Some("Pod/n/c"), "runs twice"),
            ("c", Some("hostPath:/my films"), "is empty"),
            ("c", None, "is stuck"),
        ];
        let risks = risks.map(|(pod, name, message)| Risk {
            name: name.map(str::to_owned),
            message: message.to_owned(),
            object: core("Pod", "n", pod).id,
        });
        let names = ["Pod/n/c", "Pod/n", ""].map(str::to_owned);

        let expected = [
            "Pod/n/a, Pod/n/b: runs twice [--accept OBJECT]",
            "Pod/n/c: is empty [--accept 'hostPath:/my films']",
            "Pod/n/c: is stuck",
        ];
        assert_eq!(open(&risks.into(), &names.into()), expected);
    }
}
