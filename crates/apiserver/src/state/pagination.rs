//! States of which a client is fetching pages from this server. Main type: [`Begun`].
//!
//! In a large and busy cluster the window reaches back for seconds, which is less than the pages of all pods take. A view that is kept costs what
//! changes meanwhile, so it is kept only while pages are asked for.

use std::time::Duration;

use parking_lot::Mutex;
use store::{Recent, Revision, View};
use tokio::time::Instant;

/// Views that may be asked for within one [`PATIENCE`] before older ones go sooner.
const VIEWS: usize = 16;

/// How long after its last page a view is kept; it is let go within three times that.
const PATIENCE: Duration = Duration::from_secs(10);

/// See the module.
#[derive(Debug)]
pub(crate) struct Begun(Mutex<Recent<Revision, View>>);

impl Default for Begun {
    fn default() -> Self {
        Self(Mutex::new(Recent::new(VIEWS, PATIENCE)))
    }
}

impl Begun {
    /// There will be another page of this one.
    pub(crate) fn keep(&self, view: &View) {
        self.0.lock().put(view.revision(), view.clone(), 1);
    }

    /// The state of a revision, if it is kept.
    pub(crate) fn view(&self, revision: Revision) -> Option<View> {
        self.0.lock().get(Instant::now().into_std(), &revision)
    }

    /// Lets go of views that nobody asks for; never returns.
    pub(crate) async fn expire(&self) {
        loop {
            clock::tick(PATIENCE / 2).await;
            self.0.lock().pass(Instant::now().into_std());
        }
    }
}

#[cfg(test)]
mod tests {
    use store::State;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_view_is_kept_while_pages_are_asked_for() {
        let (begun, view) = (Begun::default(), State::default().view());
        begun.keep(&view);
        for (pause, is_kept) in [(PATIENCE, true), (PATIENCE, true), (PATIENCE, true), (PATIENCE * 3, false)] {
            timeout(pause, begun.expire()).await.expect_err("it never returns");
            assert_eq!(begun.view(view.revision()).is_some(), is_kept, "{pause:?}");
        }
    }
}
