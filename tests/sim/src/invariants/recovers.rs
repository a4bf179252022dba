//! A recovered survivor serves requests again.

/// Formats the message for a survivor that does not.
pub(crate) fn failure_message(why: impl ToString) -> String {
    why.to_string()
}
