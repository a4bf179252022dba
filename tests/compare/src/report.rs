//! Groups differences by cause and prints them.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::Write;

use anyhow::Result;
use serde_json::json;

use crate::diff::{Class, Difference};
use crate::server::Request;

/// The number of characters printed of a request or value. The log file has the full text.
const PRINTED_MAX: usize = 2000;

/// The differences with one cause, and the shortest request that shows it.
#[derive(Debug)]
struct Group {
    count: usize,
    case: String,
    request: String,
    found: [String; 2],
}

/// The results of a run.
#[derive(Debug)]
pub(crate) struct Report {
    seed: u64,
    log: Option<File>,
    requests: usize,
    /// The number of requests with a difference, by the class of their most serious one.
    differing: BTreeMap<Class, usize>,
    groups: BTreeMap<(Class, String), Group>,
}

impl Report {
    pub(crate) const fn new(seed: u64, log: Option<File>) -> Self {
        Self { seed, log, requests: 0, differing: BTreeMap::new(), groups: BTreeMap::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Records a request that was sent to both servers.
    pub(crate) fn record(&mut self, case: &str, request: &Request, differences: Vec<Difference>) -> Result<()> {
        self.requests += 1;
        let Some(worst) = differences.iter().map(|one| one.class).min() else { return Ok(()) };
        *self.differing.entry(worst).or_default() += 1;
        let request = request.to_string();
        for Difference { class, cause, found } in differences {
            if let Some(log) = &mut self.log {
                let class = format!("{class:?}");
                let line = json!({"class": class, "cause": cause, "case": case, "request": request, "reference": found[0], "mesh": found[1]});
                log.write_all(format!("{line}\n").as_bytes())?;
            }
            let example =
                |count| Group { count, case: case.to_owned(), request: request.clone(), found: found.clone() };
            let group = self.groups.entry((class, cause)).or_insert_with(|| example(0));
            if request.len() < group.request.len() {
                *group = example(group.count);
            }
            group.count += 1;
        }
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for ((class, cause), Group { count, case, request, found: [reference, mesh] }) in &self.groups {
            writeln!(f, "{class:?} ({count}): {cause}")?;
            writeln!(f, "  case:      {case} (seed {})", self.seed)?;
            writeln!(f, "  request:   {request:.PRINTED_MAX$}")?;
            writeln!(f, "  reference: {reference:.PRINTED_MAX$}")?;
            writeln!(f, "  Mesh:      {mesh:.PRINTED_MAX$}\n")?;
        }
        writeln!(f, "{} requests, {} with differences", self.requests, self.differing.values().sum::<usize>())?;
        self.differing.iter().try_for_each(|(class, count)| writeln!(f, "  {class:?}: {count}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_by_cause_and_shows_the_shortest_request() {
        let mut report = Report::new(7, None);
        report.record("same", &Request::get("/"), Vec::new()).unwrap();
        assert!(report.is_empty());
        for path in ["/longer", "/a", "/longest"] {
            let found = ["1".to_owned(), path.to_owned()];
            let difference = Difference { class: Class::Object, cause: ".spec".to_owned(), found };
            report.record(path, &Request::get(path), vec![difference]).unwrap();
        }
        let printed = report.to_string();
        assert!(printed.starts_with("Object (3): .spec\n  case:      /a (seed 7)\n  request:   GET /a "), "{printed}");
        assert!(printed.ends_with("4 requests, 3 with differences\n  Object: 3\n"), "{printed}");
    }
}
