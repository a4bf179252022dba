//! The calls about workloads. **Stable wire format.** Each returns `None` if the callee does not know.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use controllers::verdict::sockets::{ClosedPorts, Listener, Transport};
use controllers::verdict::{Cause, State, Verdict, WorkloadId};
use net_cluster::declare_calls;
use net_cluster::rpc::{Bincode, Nothing};
use serde::{Deserialize, Serialize};

/// Maximum size of a request, in bytes.
const REQUEST_BYTES_MAX: usize = 256;

declare_calls! {
    /// Returns the workloads that are down or degraded, according to the callee's copy of the state.
    pub(super) FAILING_WORKLOADS = Rpc 0x070 for Members: Nothing => Bincode<Option<Vec<WireVerdict>>>;

    /// Returns the ports on which the callee's pods should listen and do not.
    pub(super) CLOSED_PORTS = Rpc 0x071 for Members: Nothing => Bincode<Option<ClosedPorts>>;

    /// Returns whether one of the callee's pods listens on an address at this moment.
    pub(super) FIND_LISTENER = Rpc 0x072 for Members:
        Bincode<(Transport, SocketAddr), REQUEST_BYTES_MAX> => Bincode<Option<Listener>>;
}

/// A [`Verdict`] whose ID is not flattened, because bincode cannot encode that.
#[derive(Serialize, Deserialize)]
pub(super) struct WireVerdict {
    id: WorkloadId,
    state: State,
    serving: i64,
    desired: i64,
    cause: Option<Cause>,
    services: BTreeSet<String>,
}

impl From<Verdict> for WireVerdict {
    fn from(Verdict { id, state, serving, desired, cause, services }: Verdict) -> Self {
        Self { id, state, serving, desired, cause, services }
    }
}

impl From<WireVerdict> for Verdict {
    fn from(WireVerdict { id, state, serving, desired, cause, services }: WireVerdict) -> Self {
        Self { id, state, serving, desired, cause, services }
    }
}
