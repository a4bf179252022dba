//! The path from a variable to a value, by which the estimate looks up the value's size.

use std::cell::RefCell;
use std::rc::Rc;

/// A variable followed by field names, `@items`, `@values`, `@keys` or `@indices`.
///
/// Upstream's paths are Go slices that it appends to. Two paths with a common prefix can share their last step, and the later one
/// overwrites it. In `self.a.all(x, x.b.all(y, y != x.c))` the inner loop is therefore estimated with the size of `x.c`. That
/// decides which definitions are accepted, so paths share their steps in the same way here.
#[derive(Clone, Default)]
pub(super) struct Path<'r> {
    steps: Rc<RefCell<Vec<&'r str>>>,
    len: usize,
}

/// Stored JSON is not nested this deep, so no longer path has a size.
const STEPS_MAX: usize = 128;

impl<'r> Path<'r> {
    /// Appends a step as Go's `append` does: in the shared storage if it has room, and otherwise in a copy.
    pub(super) fn child(&self, step: &'r str) -> Self {
        if self.len > STEPS_MAX {
            return self.clone();
        }

        // A slice that has grown from nothing is full when its length is a power of two.
        let is_full = self.len == 0 || self.len.is_power_of_two();
        let steps = if is_full { Rc::new(self.steps.borrow()[..self.len].to_vec().into()) } else { self.steps.clone() };
        match &mut *steps.borrow_mut() {
            steps if steps.len() > self.len => steps[self.len] = step,
            steps => steps.push(step),
        }

        Self { steps, len: self.len + 1 }
    }

    pub(super) fn max_size(&self, sizes: &super::Sizes<'_>) -> Option<u64> {
        (self.len > 0).then(|| sizes(&self.steps.borrow()[..self.len]))?
    }

    /// The size of the items of the list at this path.
    pub(super) fn max_item_size(&self, sizes: &super::Sizes<'_>) -> Option<u64> {
        (self.len > 0).then(|| sizes(&[&self.steps.borrow()[..self.len], &["@items"]].concat()))?
    }
}
