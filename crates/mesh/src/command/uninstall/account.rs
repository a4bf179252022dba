//! What `mesh uninstall` did: told to people as it happens, to programs in the end. Main type: [`Account`].

use anyhow::Result;
use serde::Serialize;

use crate::legacy::json::{self as fields, with_both_names};
use crate::text::Output;

/// One kind of trace that is gone.
#[derive(Debug, Serialize)]
struct Removed {
    what: String,
    figure: String,
}

/// What was done, and what is to be known of it.
#[derive(Debug, Default, Serialize)]
pub(super) struct Account {
    removed: Vec<Removed>,
    notes: Vec<String>,
    #[serde(skip)]
    for_programs: bool,
}

impl Account {
    /// An empty one.
    pub(super) fn new(output: Output) -> Self {
        Self { for_programs: output == Output::Json, ..Self::default() }
    }

    /// Something is gone.
    pub(super) fn removed(&mut self, what: &str, figure: String) {
        if !self.for_programs {
            println!("removed {what}: {figure}");
        }
        self.removed.push(Removed { what: what.to_owned(), figure });
    }

    /// Something to know.
    pub(super) fn note(&mut self, words: String) {
        if !self.for_programs {
            println!("{words}");
        }
        self.notes.push(words);
    }

    /// All was told.
    pub(super) fn end(&self) -> Result<()> {
        if self.for_programs { Output::Json.tell(&with_both_names(self, fields::UNINSTALL)?, "") } else { Ok(()) }
    }
}
