//! The APIServices whose API group another server implements.

use std::{cmp::Reverse, sync::Arc};

use api::{
    kinds::{
        api_service::{API_SERVICE, is_remote},
        read::text,
        workload::count,
    },
    meta,
};
use arc_swap::ArcSwap;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::Value;
use store::View;

use crate::object;

/// A group version that is served by an extension API server.
#[derive(Debug)]
pub(crate) struct Remote {
    pub(crate) group: String,
    pub(crate) version: String,
    pub(crate) name: String,
    pub(crate) spec: Value,
    pub(crate) authority: Vec<u8>,
}

/// A recent snapshot of the APIServices that are backed by extension servers.
#[derive(Debug, Default)]
pub struct Registry(pub(crate) ArcSwap<Vec<Arc<Remote>>>);

impl Registry {
    /// Returns the extension server that serves a path, if any.
    pub(crate) fn of(&self, segments: &[String]) -> Option<Arc<Remote>> {
        let [root, group, version, ..] = segments else { return None };
        let all = self.0.load();
        let found = all.iter().find(|one| root == "apis" && one.group == *group && one.version == *version);
        found.cloned()
    }

    /// Rebuilds the registry from the APIServices in `view`.
    pub(crate) fn refresh(&self, view: &View) {
        let known = self.0.load();
        let prefix = object::prefix(&API_SERVICE, "");
        let objects = view.range(&prefix, None).map(|record| object::decode(record));
        let mut all: Vec<Arc<Remote>> = objects
            .filter(is_remote)
            .map(|one| {
                let same = known.iter().find(|known| known.name == meta::name(&one) && known.spec == one["spec"]);
                same.cloned().unwrap_or_else(|| Arc::new(Remote::read(&one)))
            })
            .collect();
        let rank = |one: &Remote| (count(&one.spec, "/groupPriorityMinimum"), count(&one.spec, "/versionPriority"));
        all.sort_by_key(|one| (Reverse(rank(one)), one.name.clone()));
        self.0.store(Arc::new(all));
    }
}

impl Remote {
    fn read(one: &Value) -> Self {
        Self {
            group: text(one, "/spec/group").to_owned(),
            version: text(one, "/spec/version").to_owned(),
            name: meta::name(one).to_owned(),
            spec: one["spec"].clone(),
            authority: STANDARD.decode(text(one, "/spec/caBundle")).unwrap_or_default(),
        }
    }
}
