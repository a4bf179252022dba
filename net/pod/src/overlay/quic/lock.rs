//! Locks that packet threads contend for.
//!
//! A contended lock of `parking_lot` calls `sched_yield` before it sleeps. On a busy core the waiter then loses a time
//! slice of several milliseconds, although the lock is held for only one batch. These locks do not yield.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

/// The standard mutex, without poisoning.
#[derive(Debug, Default)]
pub(super) struct Lock<T>(Mutex<T>);

impl<T> Lock<T> {
    pub(super) fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A lock that threads get in the order of their arrival.
#[derive(Debug, Default)]
pub(super) struct TicketLock {
    tickets: Lock<Tickets>,
    released: Condvar,
}

#[derive(Debug, Default)]
struct Tickets {
    issued: u64,
    served: u64,
}

/// Holds a [`TicketLock`] until it is dropped.
#[must_use]
pub(super) struct TicketGuard<'a>(&'a TicketLock);

impl TicketLock {
    pub(super) fn lock(&self) -> TicketGuard<'_> {
        let mut tickets = self.tickets.lock();
        let ticket = tickets.issued;
        tickets.issued += 1;

        while tickets.served != ticket {
            tickets = self.released.wait(tickets).unwrap_or_else(PoisonError::into_inner);
        }
        TicketGuard(self)
    }
}

impl Drop for TicketGuard<'_> {
    fn drop(&mut self) {
        let mut tickets = self.0.tickets.lock();
        tickets.served += 1;
        let has_waiters = tickets.served != tickets.issued;
        drop(tickets);

        // A notification is a system call even if no thread waits.
        if has_waiters {
            self.0.released.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn holder_cannot_overtake_waiters() {
        let lock = TicketLock::default();
        let order = Lock::new(Vec::new());
        let enter = |number: u64| {
            let _turn = lock.lock();
            order.lock().push(number);
        };

        thread::scope(|scope| {
            let turn = lock.lock();
            for number in 1..=3 {
                scope.spawn(move || enter(number));
                while lock.tickets.lock().issued <= number {
                    thread::yield_now();
                }
            }
            assert!(order.lock().is_empty());

            drop(turn);
            enter(4);
        });

        assert_eq!(*order.lock(), [1, 2, 3, 4]);
    }
}
