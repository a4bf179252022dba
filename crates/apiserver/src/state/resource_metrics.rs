//! The CPU and memory usage that the nodes reported last.

use std::{collections::HashMap, sync::Arc};

use serde_json::Value;
use tokio::{sync::Mutex, time::Instant};

/// The most recently fetched usage.
#[derive(Debug, Default)]
pub(crate) struct Asked(pub(crate) Mutex<Option<(Instant, Arc<Told>)>>);

/// Resource usage by node name.
#[derive(Debug, Default)]
pub(crate) struct Told(pub(crate) HashMap<String, OfNode>);

#[derive(Debug)]
pub(crate) struct OfNode {
    pub(crate) itself: Value,
    /// By namespace and name.
    pub(crate) pods: HashMap<String, Value>,
}
