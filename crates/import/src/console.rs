//! The import's interface to the user.

use std::sync::Arc;

use crate::Error;

/// Shows progress and asks for confirmation. Any text can contain control characters from the source's objects.
pub trait Console: Send + Sync {
    /// Prints one or more lines.
    fn print(&self, text: &str);

    /// Shows a line that the next output supersedes. It may be called many times a second.
    fn progress(&self, text: &str);

    /// Blocks until the user has responded, and returns whether the user agrees.
    fn confirm(&self, prompt: &str) -> bool;
}

/// Fails unless the user agrees.
pub(crate) async fn confirm(console: &Arc<dyn Console>, prompt: String) -> Result<(), Error> {
    let console = console.clone();
    let (sender, response) = tokio::sync::oneshot::channel();

    // After Ctrl-C, the runtime would wait for a blocking task, but the process does not wait for a thread.
    std::thread::spawn(move || sender.send(console.confirm(&prompt)));

    if response.await == Ok(true) { Ok(()) } else { Err(Error::NotConfirmed) }
}
