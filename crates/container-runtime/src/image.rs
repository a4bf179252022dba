//! Images: their names, formats and layers, and the registries and archives that they come from.

pub(crate) mod archive;
pub(crate) mod go_json;
pub(crate) mod layers;
pub(crate) mod pull;
pub mod pushed;
pub(crate) mod reference;
pub(crate) mod registry;
pub(crate) mod spec;
