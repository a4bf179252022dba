//! Exposes private functions to the fuzz targets in `tests/fuzz`. Not for other use.

/// Parses an image reference and returns its full form, or `None` if it is invalid.
pub fn reference(text: &str) -> Option<String> {
    crate::reference::parse(text).ok().map(|reference| reference.whole())
}
