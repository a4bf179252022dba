//! The actors of the data plane process. To add one, add an entry to [`ACTORS`].

use std::path::PathBuf;
use std::sync::Arc;

use supervisor::{ActorSystem, Handle};

use super::persist::{self, StateWriter};
use crate::dns::{self, Dns};
use crate::proxy::ingress::{self, Ingress};
use crate::proxy::overlay::{self, Tunnels};
use crate::proxy::policies::{self, Policies};
use crate::proxy::services::{self, Services};
use crate::proxy::state::DataPlaneState;
use crate::proxy::suspension::{self, Suspension};

/// The parts of the process that actors are built from. They outlive the restart of an actor.
#[derive(Clone)]
pub(super) struct Parts {
    pub(super) state: Arc<DataPlaneState>,
    pub(super) data_dir: PathBuf,
    pub(super) tunnels: Arc<Tunnels>,
    pub(super) dns: Arc<Dns>,
    pub(super) ingress: Arc<Ingress>,
}

/// The actors, in the order in which they start and stop. All of them wake whenever the data plane's state changes.
pub(super) const ACTORS: &[fn(&ActorSystem, Parts) -> Handle<()>] = &[
    |system, parts| system.host(policies::rules(), move || Policies::new(parts.state.clone())),
    |system, parts| system.host(services::rules(), move || Services::new(parts.state.clone())),
    |system, parts| system.host(overlay::rules(), move || parts.tunnels.clone()),
    |system, parts| system.host(suspension::rules(), move || Suspension::new(parts.state.clone())),
    |system, parts| system.host(dns::rules(), move || parts.dns.clone()),
    |system, parts| {
        system.host(persist::rules(), move || StateWriter::new(parts.state.clone(), parts.data_dir.clone()))
    },
    |system, parts| system.host(ingress::rules(), move || parts.ingress.clone()),
];
