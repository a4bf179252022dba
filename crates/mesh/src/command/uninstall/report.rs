//! Reports what `mesh uninstall` did: line by line as text, or at the end as JSON.

use std::path::PathBuf;

use anyhow::Result;
use cli_common::legacy_json::{self as fields, with_both_names};
use cli_common::text::Output;
use serde::Serialize;

/// One kind of resource that was removed.
#[derive(Debug, Serialize)]
struct RemovedResource {
    what: String,
    #[serde(rename = "figure")]
    detail: String,
}

/// What was removed, and notes for the user.
#[derive(Debug, Default, Serialize)]
pub(super) struct UninstallReport {
    removed: Vec<RemovedResource>,
    /// The paths of the data that was not deleted.
    kept: Vec<String>,
    notes: Vec<String>,
    #[serde(skip)]
    is_json: bool,
}

impl UninstallReport {
    pub(super) fn new(output: Output) -> Self {
        Self { is_json: output == Output::Json, ..Self::default() }
    }

    /// Records that a resource was removed.
    pub(super) fn removed(&mut self, what: &str, detail: String) {
        if !self.is_json {
            println!("removed {what}: {detail}");
        }
        self.removed.push(RemovedResource { what: what.to_owned(), detail });
    }

    /// Records what a step has removed, if anything. Returns a message if the step has failed.
    pub(super) fn step(&mut self, what: &str, outcome: Result<Option<String>>) -> Option<String> {
        match outcome {
            Ok(Some(detail)) => self.removed(what, detail),
            Ok(None) => {}
            Err(error) => return Some(format!("{what} ({})", crate::telemetry::chain(&error))),
        }
        None
    }

    /// Records data that was not deleted, with a note that explains why.
    pub(super) fn kept(&mut self, paths: &[PathBuf], note: String) {
        self.kept.extend(paths.iter().map(|path| path.display().to_string()));
        self.note(note);
    }

    /// Records a note for the user.
    pub(super) fn note(&mut self, message: String) {
        if !self.is_json {
            println!("{message}");
        }
        self.notes.push(message);
    }

    /// Prints the JSON document, if JSON was requested.
    pub(super) fn finish(&self) -> Result<()> {
        if self.is_json { Output::Json.print(&with_both_names(self, fields::UNINSTALL)?, "") } else { Ok(()) }
    }
}
