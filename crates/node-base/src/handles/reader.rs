//! Read-only access to a value that another actor owns.

use tokio::sync::watch;

/// Reads a value that its owner publishes. Subscriptions stay open while the owner restarts.
pub struct Reader<T>(watch::Sender<T>);

impl<T> Reader<T> {
    /// Returns a reader of the values that `owner` sends.
    pub fn of(owner: &watch::Sender<T>) -> Self {
        Self(owner.clone())
    }

    /// Borrows the current value. The owner cannot publish until the borrow ends.
    pub fn borrow(&self) -> watch::Ref<'_, T> {
        self.0.borrow()
    }

    /// Subscribes to changes after the current value.
    pub fn subscribe(&self) -> watch::Receiver<T> {
        self.0.subscribe()
    }
}

impl<T: Clone> Reader<T> {
    /// Returns a copy of the current value.
    pub fn get(&self) -> T {
        self.borrow().clone()
    }
}

impl<T> Clone for Reader<T> {
    fn clone(&self) -> Self {
        Self::of(&self.0)
    }
}

impl<T> std::fmt::Debug for Reader<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Reader")
    }
}
