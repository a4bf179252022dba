//! The reconcilers' input: a snapshot of all objects at one revision.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use api::catalog::Catalog;
use api::kinds::Kind;
use api::selector::Labels;
use api_json::Value;
use ingress_core::gateway::GatewayEvaluator;
use jiff::{SignedDuration, Timestamp};

/// A stored object, including `apiVersion`, `kind` and `resourceVersion`. It is decoded once, shared and immutable.
pub type Object = Arc<Value>;

/// Cluster state that is not stored in API objects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    /// The CA that signs the API servers' certificates, in PEM.
    pub root_ca_pem: String,
    /// The cluster's members.
    pub members: Vec<Member>,
    /// The IDs of the members that are voters.
    pub voters: Vec<String>,
    /// The DNS addresses that every node serves: one for each IP family that the cluster was created with.
    pub dns: Vec<IpAddr>,
    /// The addresses of the machines whose Nodes list an overlay address instead, by node name.
    pub lan_addresses: BTreeMap<String, Vec<IpAddr>>,
    /// The site of each API address, if the cluster has several sites.
    pub api_sites: BTreeMap<IpAddr, String>,
    /// When the process that runs the controllers started. The whole cluster may have been off before that.
    pub leader_started_at: Option<Timestamp>,
    /// The leader's settings for new pods.
    pub default_tolerations: DefaultTolerations,
}

/// How long pods tolerate an unreachable node unless they say otherwise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DefaultTolerations {
    /// For a pod that a ReplicaSet can replace on another node.
    pub replaceable: SignedDuration,
    /// For any other pod.
    pub ordinary: SignedDuration,
}

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The member ID, as in the [`MEMBER_ID`](api::kinds::node::MEMBER_ID) annotation of its Node.
    pub id: String,
    /// The name of its Node, if it runs pods.
    pub name: String,
    /// The addresses of its API server.
    pub api_addresses: Vec<SocketAddr>,
    /// Set while its control process is unreachable.
    pub outage: Option<Outage>,
    /// The duties that it is not fit for.
    pub ejection: Ejection,
}

/// The duties that a member is relieved of, although it may be reachable (ADR 170).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ejection {
    /// Whether its pods get traffic only as a last resort, and it gets no new ones.
    pub from_pods: bool,
    /// Whether API clients avoid it.
    pub from_api: bool,
    /// From when its pods count as unreachable, which may be in the future. `None` once the fault has ended.
    pub pods_lost_at: Option<Timestamp>,
}

/// The state of a member whose control process is unreachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outage {
    /// When the outage began, on the leader's clock. The elapsed time is measured monotonically.
    pub since: Timestamp,
    /// Whether the data plane still responds. If so, only the control process is down, as during an upgrade, and the
    /// pods keep serving.
    pub data_plane_reachable: bool,
    /// Whether its whole site is unreachable from the leader's, which suggests that the link between them is down.
    pub is_site_cut_off: bool,
}

impl Cluster {
    /// Returns the member with this name.
    #[must_use]
    pub fn member(&self, name: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.name == name)
    }
}

/// The time by which CronJobs are scheduled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Calendar {
    /// The leader's time, or that of the other voters if they outvote it.
    pub now: Timestamp,
    /// Since when this leader has led without a step of its clock.
    pub steady_since: Timestamp,
}

/// A read-only snapshot at one revision. Iterators decode objects lazily.
pub trait View {
    /// Returns the snapshot's revision.
    fn revision(&self) -> u64;

    /// Returns one object. `namespace` is empty for a cluster-scoped kind.
    fn get(&self, kind: &Kind, namespace: &str, name: &str) -> Option<Object>;

    /// Lists the objects of a kind in key order. An empty `namespace` means all namespaces.
    fn list<'a>(&'a self, kind: &'a Kind, namespace: &'a str) -> Box<dyn Iterator<Item = Object> + 'a>;

    /// Lists the objects in a namespace that have all these labels. Implementations can skip decoding the others.
    fn labelled<'a>(&'a self, kind: &'a Kind, namespace: &'a str, labels: &'a [(&'a str, &'a str)]) -> Vec<Object> {
        let matches = |object: &Object| labels.iter().all(|(key, value)| api::meta::label(object, key) == Some(value));
        self.list(kind, namespace).filter(matches).collect()
    }

    /// Lists the objects in a namespace that a label selector matches.
    fn matching(&self, kind: &Kind, namespace: &str, selector: &Labels) -> Vec<Object> {
        let mut objects = self.labelled(kind, namespace, &selector.required_labels());
        objects.retain(|object| selector.matches(&api::meta::labels(object).collect::<Vec<_>>()));
        objects
    }

    /// Lists the objects in all namespaces that match a field selector. Implementations can skip decoding the others.
    fn selected(
        &self,
        kind: &Kind,
        field: &'static str,
        value: &'static str,
    ) -> Box<dyn ExactSizeIterator<Item = Object>> {
        let matches =
            |object: &Object| kind.field_values(object).iter().any(|(name, found)| *name == field && found == value);
        Box::new(self.list(kind, "").filter(matches).collect::<Vec<_>>().into_iter())
    }

    /// Lists the objects of any kind that have an owner reference with this UID.
    fn by_owner<'a>(&'a self, uid: &'a str) -> Box<dyn Iterator<Item = Object> + 'a>;

    /// Looks up objects by one of the [`Kind::indexes`].
    fn by_index<'a>(&'a self, kind: &'a Kind, index: &'a str, value: &'a str) -> Box<dyn Iterator<Item = Object> + 'a>;

    /// Returns the catalog of served kinds.
    fn catalog(&self) -> &Catalog;

    /// Returns the cluster state.
    fn cluster(&self) -> &Cluster;

    /// Returns the evaluation of all Gateways and routes. It may briefly differ from this revision.
    fn gateway_evaluator(&self) -> GatewayEvaluator {
        GatewayEvaluator::default()
    }

    /// Converts the stored time of a past event to the leader's present clock. Every wait that counts from a stored time
    /// must use this, because the clock that wrote the time may have been wrong, or this one may be (ADR 138).
    fn rebase(&self, stored: Timestamp) -> Timestamp {
        stored
    }

    /// Returns the calendar at `now`, or `None` right after a step, while the clock is compared with other nodes'.
    fn calendar(&self, now: Timestamp) -> Option<Calendar> {
        Some(Calendar { now, steady_since: now })
    }

    /// Returns the API error of this key's last plan, or `None` if it succeeded.
    fn failure(&self) -> Option<&str> {
        None
    }
}
