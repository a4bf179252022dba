//! One problem of a volume.

use std::fmt;

/// What a problem is about. The cluster's list has one entry for each volume and topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// The current data is unavailable or unexpected.
    Data,
    /// A failover has lost writes.
    LostWrites,
    /// Backups or the failover do not work as requested.
    Protection,
}

/// One problem of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// What it is about.
    pub topic: Topic,
    /// What is wrong.
    pub message: String,
    /// The next steps, separated by semicolons. A step that loses nothing comes first.
    pub fix: Option<String>,
}

impl Finding {
    pub(crate) fn new(topic: Topic, message: impl Into<String>) -> Self {
        Self { topic, message: message.into(), fix: None }
    }

    pub(crate) fn with_fix(self, fix: impl Into<String>) -> Self {
        Self { fix: Some(fix.into()), ..self }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.fix {
            Some(fix) => write!(f, "{}; {fix}", self.message),
            None => f.write_str(&self.message),
        }
    }
}
