//! The actors of the control process. To add one, add an entry to [`ACTORS`].
//!
//! The individual controllers are listed in the `controllers` crate, and the kubelet starts its own actors.

use std::sync::Arc;

use ::api::kinds::endpoint_slice::ENDPOINT_SLICE;
use ::api::kinds::persistent_volume::PERSISTENT_VOLUME;
use ::api::kinds::service::SERVICE;
use apiserver::object;
use store::Scope;
use supervisor::{ActorSystem, Handle, Rules, Work};

use crate::context::Context;
use crate::controllers::{self, Queues, acme, autoscaler, csr_signer, event_ttl};
use crate::health::{cluster, monitor, webhook};
use crate::images::{records, replication};
use crate::membership::{peers, voters};
use crate::pki::{dates, token_secrets};
use crate::proxy::routes;
use crate::store::consistency_check;
use crate::{api, component_metrics, dataplane, kubelet, manifests, scheduler, volumes};

/// How to start one actor, and what wakes it.
pub(super) struct Actor {
    pub(super) start: fn(&Parts<'_>) -> Handle<()>,
    /// In addition, every actor wakes when the membership, the leader or the cluster key changes.
    pub(super) wakes_on: &'static [Trigger],
}

/// A change that wakes an actor.
pub(super) enum Trigger {
    /// A write to this part of the store.
    Store(fn() -> Scope),
    /// A change to the set of certificates that Ingresses and Gateways request.
    AcmeRequests,
    /// A change to the proxies' routes or certificates.
    Routes,
    /// A member becoming reachable or unreachable.
    Liveness,
    /// The end of a task that backs up, moves or restores a volume.
    VolumeTask,
}

/// The actors, in the order in which they start and stop.
pub(super) const ACTORS: &[Actor] = &[
    Actor { start: |node| node.host(peers::rules(), peers::Peers::new), wakes_on: &[] },
    Actor { start: |node| node.host(api::rules(), api::Api::new), wakes_on: &[] },
    Actor {
        start: |node| node.host(voters::RULES, |context| voters::Voters::new(context.clone(), context.liveness.live())),
        wakes_on: &[Trigger::Liveness],
    },
    Actor { start: |node| node.host_with_queues(controllers::feed_rules(), controllers::Feed::new), wakes_on: &[] },
    Actor { start: |node| node.host(scheduler::rules(), scheduler::Scheduler::new), wakes_on: &[] },
    Actor {
        start: |node| node.host(consistency_check::RULES, consistency_check::ConsistencyCheck::new),
        wakes_on: &[],
    },
    Actor { start: |node| node.host(event_ttl::rules(), event_ttl::EventExpiry::new), wakes_on: &[] },
    Actor { start: |node| node.host(manifests::rules(), manifests::Manifests::new), wakes_on: &[] },
    Actor { start: |node| node.host(dates::rules(), dates::Dates), wakes_on: &[] },
    Actor { start: |node| node.host(token_secrets::RULES, token_secrets::SecretTokens::new), wakes_on: &[] },
    Actor {
        start: |node| node.host(csr_signer::rules(), csr_signer::CertificateRequests),
        wakes_on: &[Trigger::Store(csr_signer::scope)],
    },
    Actor {
        start: |node| node.host(autoscaler::rules(), autoscaler::Autoscaler::new),
        wakes_on: &[Trigger::Store(autoscaler::scope)],
    },
    Actor { start: |node| node.host_with_queues(routes::rules(), routes::Routes::new), wakes_on: &[] },
    Actor {
        start: |node| node.host(routes::problems::rules(), routes::problems::Reporter::new),
        wakes_on: &[
            Trigger::Routes,
            Trigger::Store(|| Scope { prefix: "networking.k8s.io/".into(), index: None }),
            Trigger::Store(|| Scope { prefix: "gateway.networking.k8s.io/".into(), index: None }),
            Trigger::Store(|| Scope { prefix: "traefik.io/".into(), index: None }),
            Trigger::Store(|| Scope { prefix: object::prefix(&SERVICE, ""), index: None }),
            Trigger::Store(|| Scope { prefix: object::prefix(&ENDPOINT_SLICE, ""), index: None }),
        ],
    },
    Actor {
        start: |node| node.host(acme::rules(), acme::Acme::new),
        wakes_on: &[Trigger::Store(acme::scope), Trigger::AcmeRequests],
    },
    Actor {
        start: |node| node.host_with_queues(component_metrics::rules(), component_metrics::MetricsPorts::new),
        wakes_on: &[Trigger::Store(component_metrics::scope)],
    },
    Actor {
        start: |node| node.host(replication::rules(), replication::Replication),
        wakes_on: &[Trigger::Store(records::scope), Trigger::Liveness],
    },
    Actor {
        start: |node| node.host(volumes::leader::rules(), volumes::leader::Coordinator::new),
        wakes_on: &[
            Trigger::Store(volumes::records::scope),
            Trigger::Store(volumes::leader::settings_scope),
            Trigger::Store(volumes::leader::snapshots_scope),
            Trigger::Store(|| Scope { prefix: object::prefix(&PERSISTENT_VOLUME, ""), index: None }),
            Trigger::Liveness,
            Trigger::VolumeTask,
        ],
    },
];

/// Starts the actor that feeds the data plane. It is not in the table because only nodes with a kubelet run it.
pub(super) fn start_feeder(node: &Parts<'_>, running: &::kubelet::Running) -> Handle<()> {
    let (api, kubelet) = (kubelet::api(node.context), running.context.clone());
    node.host(dataplane::feeder::rules(), move |context| dataplane::Feeder::new(context, &api, kubelet.clone()))
}

/// Starts the actors that find and report problems. They are not in the table because only their timers wake them.
pub(super) fn start_health(node: &Parts<'_>, running: Option<&::kubelet::Running>) -> [Handle<()>; 3] {
    let kubelet = running.map(|running| running.context.clone());
    [
        node.host(monitor::rules(), move |context| monitor::Monitor::new(context, kubelet.clone())),
        node.host(cluster::rules(), cluster::Scanner::new),
        node.host(webhook::rules(), webhook::Notifier::new),
    ]
}

/// The parts of a node that actors are built from.
pub(super) struct Parts<'a> {
    pub(super) system: &'a ActorSystem,
    pub(super) context: &'a Arc<Context>,
    pub(super) queues: &'a Queues,
}

impl Parts<'_> {
    /// Starts a supervised actor. `build` is called again whenever the actor restarts.
    fn host<W: Work<Key = ()>>(
        &self,
        rules: Rules<()>,
        build: impl Fn(Arc<Context>) -> W + Send + Sync + 'static,
    ) -> Handle<()> {
        let context = self.context.clone();
        self.system.host(rules, move || build(context.clone()))
    }

    /// Starts a supervised actor that also enqueues work for the controllers.
    fn host_with_queues<W: Work<Key = ()>>(
        &self,
        rules: Rules<()>,
        build: fn(Arc<Context>, Queues) -> W,
    ) -> Handle<()> {
        let queues = self.queues.clone();
        self.host(rules, move |context| build(context, queues.clone()))
    }
}
