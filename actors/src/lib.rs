//! The actors that every node runs, and the code that starts them.
//!
//! The six parts of the design are [`store`], [`scheduler`], [`controllers`], [`kubelet`], [`proxy`] and `dns`. With
//! [`membership`] and the [`api`], they run in two processes: the control process ([`node`]) and the data plane
//! ([`dataplane`]). Their supervision trees are in `node/tree.rs` and `dataplane/actors.rs`. The trees also start the
//! actors of supporting crates such as `pki`, `health` and `volume-manager`. Each actor is built from only the
//! [`node_base::handles`] that it needs.

pub mod api;
pub mod boot;
mod component_metrics;
pub mod controllers;
pub mod dataplane;
mod dns;
pub mod kubelet;
pub mod membership;
pub mod node;
pub mod proxy;
pub mod scheduler;
pub mod store;

pub use consensus::{MembershipError, Status as RaftStatus};
pub use node_base::config::Config;

pub use self::node::{Node, Origin, StartError, StartMode};

// BEGIN former paths. `mesh` still imports these items from here. Delete this block, and the line that names
// `former_paths` in each of `dataplane.rs`, `membership.rs` and `store.rs`, once it imports them from their crates.
#[doc(hidden)]
pub use self::former_paths::root::*;

#[doc(hidden)]
mod former_paths {
    pub(crate) mod root {
        pub use diagnosis::applications;
        pub use node_base::{audit, chaos, config, data_dir, handles};
        pub use {health, monitoring, pki};

        pub use crate::api::manifests;

        /// The former path of [`volume_manager`].
        pub mod volumes {
            pub use volume_manager::requests;

            /// The former path of [`cluster_backup::scheduled`] and [`volume_manager::recovery`].
            pub mod recovery {
                pub use cluster_backup::scheduled::{Source, fetch};
                pub use volume_manager::recovery::{restore_volumes, start_incarnation};
            }
        }
    }

    pub(crate) mod dataplane {
        pub use dataplane::{Settings, build, launch, persist};
        pub use diagnosis::inspect;
    }

    pub(crate) mod membership {
        pub use membership::{drain, duplicate, ping, removal, upgrade};
        pub use monitoring::paths;
    }

    pub(crate) mod store {
        pub use cluster_backup::{backup, recover, restore};
    }
}
// END former paths.
