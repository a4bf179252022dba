//! The clients' operations and results, in the order in which the single thread executed them.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::trace;

/// A value that is written at most once. 0 means never written.
pub type Value = u64;

/// A client's operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// A write of this value.
    Write(Value),
    /// A read that returned this value.
    Read(Value),
}

/// The outcome of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Completion {
    /// It completed at this logical time.
    Completed(u64),
    /// It was reported as not applied.
    Rejected,
    /// The outcome is unknown, and it may take effect at any later time.
    Unknown,
}

/// One request of one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Operation {
    /// The register.
    pub key: u32,
    /// The operation.
    pub action: Action,
    /// The logical time at which it was sent.
    pub called_at: u64,
    /// The outcome.
    pub completion: Completion,
}

/// All operations of a run, with logical timestamps.
#[derive(Clone, Debug, Default)]
pub struct History(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    logical_time: u64,
    operations: Vec<Operation>,
}

impl History {
    /// Records the start of an operation and returns its index.
    pub fn call(&self, key: u32, action: Action) -> usize {
        let mut inner = self.0.lock();
        inner.logical_time += 1;
        let called = inner.logical_time;

        trace::record("call", (key, action));
        inner.operations.push(Operation { key, action, called_at: called, completion: Completion::Unknown });
        inner.operations.len() - 1
    }

    /// Records that a write was acknowledged.
    pub fn acknowledged(&self, index: usize) {
        self.end(index, |inner, logical_time| inner.operations[index].completion = Completion::Completed(logical_time));
    }

    /// Records a read's result.
    pub fn read(&self, index: usize, value: Value) {
        self.end(index, |inner, logical_time| {
            inner.operations[index].action = Action::Read(value);
            inner.operations[index].completion = Completion::Completed(logical_time);
        });
    }

    /// Records that the store reported an operation as not applied.
    pub fn rejected(&self, index: usize) {
        self.end(index, |inner, _| inner.operations[index].completion = Completion::Rejected);
    }

    /// Starts a new history and returns the previous operations.
    pub fn restart(&self) -> Vec<Operation> {
        std::mem::take(&mut self.0.lock().operations)
    }

    fn end(&self, index: usize, update: impl FnOnce(&mut Inner, u64)) {
        let mut inner = self.0.lock();
        inner.logical_time += 1;
        let logical_time = inner.logical_time;
        update(&mut inner, logical_time);
        trace::record("end", inner.operations[index]);
    }

    /// Returns all operations in call order.
    pub fn operations(&self) -> Vec<Operation> {
        self.0.lock().operations.clone()
    }
}
