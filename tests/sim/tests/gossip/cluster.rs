//! Members that run the real gossip, choice of neighbors and follower. One store stands for the voters' Raft group.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use membership_core::decisions::{Decisions, Follower, Roster, SettingsHash, Step};
use membership_core::{Member, NodeId, Role, features, keys, member};
use net_cluster::ca::{Ca, CaKind};
use net_cluster::gossip::neighbors::{self, Plan};
use net_cluster::rpc::Handlers;
use net_cluster::{Gossip, Identity, Peer, PeerTable, Removed};
use rand::SeedableRng;
use rand::rngs::StdRng;
use store::{Command, Entry, Op, RequestId, State};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::network::{DELAY, Dialer, Host, Network};

const SETTINGS: SettingsHash = SettingsHash(0);

/// How long a voter holds a poll.
const LONG_POLL: Duration = Duration::from_secs(60);

pub(crate) struct Cluster {
    pub(crate) network: Arc<Network>,
    /// The voters come first, and the first of them leads.
    pub(crate) nodes: Vec<Arc<Node>>,
    authority: Ca,
    state: State,
    index: u64,
    committed: watch::Sender<Roster>,
    rng: StdRng,
}

pub(crate) struct Node {
    pub(crate) record: Member,
    pub(crate) gossip: Arc<Gossip>,
    pub(crate) dialer: Dialer,
    pub(crate) roster: watch::Sender<Roster>,
    /// The number of polls that a voter has answered.
    pub(crate) polls: AtomicUsize,
    peers: Arc<PeerTable>,
}

impl Cluster {
    /// Returns a cluster whose workers have finished the polls with which they start.
    pub(crate) async fn start(seed: u64, voters: usize, size: usize) -> Self {
        let now = UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        let mut cluster = Self {
            network: Arc::default(),
            nodes: Vec::new(),
            authority: Ca::create(CaKind::Node, "sim", now).unwrap(),
            state: State::default(),
            index: 0,
            committed: watch::Sender::default(),
            rng: StdRng::seed_from_u64(seed),
        };

        let record = membership_core::Cluster {
            id: "sim".into(),
            incarnation: 0,
            pod_ranges: Vec::new(),
            service_ranges: Vec::new(),
            node_prefix: 24,
            domain: String::new(),
            quic_overlay: true,
        };
        cluster.commit(vec![member::put(keys::CLUSTER.into(), &record)]);

        for index in 0..size {
            cluster.join(if index < voters { Role::Voter } else { Role::Worker });
        }
        sleep(LONG_POLL * 2).await;
        cluster
    }

    pub(crate) fn join(&mut self, role: Role) -> Arc<Node> {
        let identity = Arc::new(Identity::ephemeral(&mut self.rng).unwrap());
        let record = new_member(&identity, role);
        let id = record.id;

        let peers = PeerTable::new();
        let handlers = Arc::<Handlers>::default();
        let gossip = Gossip::new(identity, peers.clone(), &[]);
        gossip.trust(self.authority.fingerprint());
        gossip.register(&handlers);
        gossip.publish("health", &"ok").unwrap();
        self.network.hosts.lock().insert(id, Host { key: record.key, peers: peers.clone(), handlers });

        let claim = Op::Claim { name: keys::id_claim(id), owner: record.key.to_string().into() };
        let ops = vec![claim, member::put(keys::member(id), &record), features::report(id, features::NEWEST)];

        let dialer = Dialer { network: self.network.clone(), from: id };
        let node = Arc::new(Node { record, gossip, dialer, roster: Default::default(), polls: 0.into(), peers });
        self.nodes.push(node.clone());
        self.commit(ops);

        tokio::spawn(node.clone().run(self.committed.subscribe()));
        node
    }

    /// Removes a member, which keeps running.
    pub(crate) fn remove(&mut self, node: &Node) {
        self.nodes.retain(|other| other.record.id != node.record.id);
        self.commit(membership_core::remove(&node.record, RequestId(0)).ops);
    }

    pub(crate) fn set_role(&mut self, node: &Node, role: Role) {
        self.commit(vec![member::put(keys::member(node.record.id), &Member { role, ..node.record.clone() })]);
    }

    pub(crate) fn cut_from_voters(&self, node: &Node) {
        for voter in self.nodes.iter().filter(|other| other.record.role == Role::Voter) {
            self.network.cut(node.record.id, voter.record.id);
        }
    }

    /// Waits until every member has exactly the committed membership.
    pub(crate) async fn converged(&self) {
        let committed = self.committed.borrow().clone();
        for node in &self.nodes {
            node.roster.subscribe().wait_for(|roster| *roster == committed).await.unwrap();
        }
    }

    fn commit(&mut self, ops: Vec<Op>) {
        self.index += 1;
        let command = Command { request: RequestId(self.index.into()), guards: Vec::new(), ops };
        self.state.apply(Entry { index: self.index, term: 1 }, &command);

        let view = self.state.view();
        self.committed.send_replace(Roster {
            revision: view.revision(),
            incarnation: 0,
            members: member::members(&view).into_iter().map(Arc::new).collect(),
            features: features::known(&view).into_iter().collect(),
            removed: membership_core::removed(&view),
        });

        if let Some(leader) = self.nodes.first() {
            leader.gossip.announce(&self.authority, Decisions::of(&view, SETTINGS).unwrap()).unwrap();
        }
    }
}

fn new_member(identity: &Identity, role: Role) -> Member {
    let addresses = |port| vec![([192, 0, 2, identity.id().0 as u8], port).into()];
    Member {
        id: identity.id(),
        name: identity.id().to_string(),
        key: identity.fingerprint(),
        addresses: addresses(7443),
        api_addresses: addresses(6443),
        pod_addresses: addresses(7444),
        role,
        voter: Default::default(),
        zone: String::new(),
        pod_ranges: Vec::new(),
        leaving: false,
        labels: Default::default(),
        reachability: Default::default(),
    }
}

impl Node {
    async fn run(self: Arc<Self>, mut committed: watch::Receiver<Roster>) {
        // The response to the join.
        self.adopt(committed.borrow_and_update().clone());

        let follow = async {
            if self.record.role != Role::Voter {
                return self.follow_gossip(committed).await;
            }
            while committed.changed().await.is_ok() {
                self.adopt(committed.borrow_and_update().clone());
            }
        };

        let (plans, planned) = watch::channel(Plan::new());
        let links = self.gossip.maintain_links(&self.dialer, planned);
        tokio::join!(follow, self.plan_links(plans), links, self.gossip.clone().run());
    }

    async fn follow_gossip(&self, mut committed: watch::Receiver<Roster>) {
        let mut follower = Follower::default();
        let mut decided = self.gossip.decided();
        let mut informants = self.gossip.informants();

        loop {
            let known = decided.borrow_and_update().clone();
            let step = follower.next(self.roster.borrow().clone(), SETTINGS, known.latest(), self.gossip.hears_voter());
            if let Step::Adopt(roster) = step {
                self.adopt(roster);
                continue;
            }

            let fetched = follower.fetched();
            let poll = async {
                let _ = timeout(LONG_POLL, committed.wait_for(|roster| roster.revision > fetched)).await;
                sleep(DELAY * 2).await;
                committed.borrow().clone()
            };

            tokio::select! {
                roster = poll, if step == Step::Poll && self.reaches_voter(self.record.id) => {
                    self.polls.fetch_add(1, Ordering::Relaxed);
                    follower.on_fetched(roster.revision);
                    self.adopt(roster);
                }
                _ = decided.changed() => {}
                _ = informants.changed() => {}
            }
        }
    }

    async fn plan_links(&self, plans: watch::Sender<Plan>) {
        let network = &self.dialer.network;
        let mut rosters = self.roster.subscribe();
        let mut cuts = network.cuts.subscribe();

        loop {
            // A member watches the voters itself, and takes their word about the others.
            let is_live = |peer: &&Arc<Peer>| match peer.role {
                Role::Voter => network.has_path(self.record.id, peer.id),
                Role::Standby | Role::Worker => self.reaches_voter(peer.id),
            };
            let live: BTreeSet<_> = self.peers.load().iter().filter(is_live).map(|peer| peer.id).collect();
            plans.send_replace(neighbors::plan(self.record.id, &rosters.borrow_and_update(), &live));

            tokio::select! {
                _ = rosters.changed() => {}
                _ = cuts.changed() => {}
            }
        }
    }

    fn reaches_voter(&self, member: NodeId) -> bool {
        self.peers.load().voters().any(|voter| self.dialer.network.has_path(member, voter.id))
    }

    fn adopt(&self, roster: Roster) {
        let peers = roster.members.iter().map(|member| Peer {
            id: member.id,
            key: member.key,
            addresses: member.addresses.clone(),
            role: member.role,
            name: member.name.clone(),
        });
        let removed: Vec<_> = roster.removed.iter().map(|(id, key)| Removed { id: *id, key: *key }).collect();

        assert_eq!(self.peers.replace(peers.collect(), &removed), []);
        self.roster.send_replace(roster);
    }
}
