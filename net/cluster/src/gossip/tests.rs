//! Tests members that are linked by in-memory streams, and members that lie.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use chitchat::{Chitchat, ChitchatMessage, DeletionStatus, Deserializable, Serializable, VersionedValue};
use serde_json::json;
use tokio::task::JoinSet;

use super::entry::{ENTRY_BYTES_MAX, Entry};
use super::instance::{Instance, set_entry};
use super::message::{Author, DIGEST_BYTES_PER_MEMBER};
use super::*;
use crate::ca::CaKind;
use crate::testing::with_timeout;
use crate::{Channel, Peer, Role, fuzz};

const SECTION: &str = "test";

/// Starts members, of which the first votes.
fn members(count: usize) -> Vec<Arc<Gossip>> {
    let create = |_| Gossip::new(Arc::new(Identity::ephemeral(&mut rand::rng()).unwrap()), PeerTable::new(), &[]);
    let members: Vec<_> = (0..count).map(create).collect();

    for member in &members {
        set_members(member, &members);
        tokio::spawn(member.clone().run());
    }
    members
}

fn set_members(node: &Gossip, members: &[Arc<Gossip>]) {
    let peers = members.iter().enumerate().map(|(index, member)| Peer {
        id: member.identity.id(),
        key: member.identity.fingerprint(),
        addresses: Vec::new(),
        role: if index == 0 { Role::Voter } else { Role::Worker },
        name: String::new(),
    });
    node.peers.replace(peers.collect(), &[]);
}

/// Links two members until the result is dropped.
fn link(first: &Arc<Gossip>, second: &Arc<Gossip>) -> JoinSet<Result<(), LinkError>> {
    let (near, far) = tokio::io::duplex(1 << 20);

    let mut tasks = JoinSet::new();
    for (stream, local, remote) in [(near, first, second), (far, second, first)] {
        let (reader, writer) = tokio::io::split(stream);
        let (sender, receiver) = link::CHITCHAT.caller_end(Channel::new(reader, writer));
        tasks.spawn(Link::new(local.clone(), remote.identity.id(), sender, receiver).run());
    }
    tasks
}

fn publish(node: &Gossip, value: &str) -> Arc<Record> {
    node.publish(SECTION, &value).unwrap();
    node.records.borrow()[&node.identity.id()].clone()
}

/// Publishes the largest record, which does not compress.
fn publish_noise(node: &Gossip) -> Arc<Record> {
    let noise = |length| (0..length).map(|_| rand::random_range('#'..='[')).collect::<String>();
    for section in ["second", "third"] {
        node.publish(section, &noise(SECTION_BYTES_MAX - 2)).unwrap();
    }
    node.publish("rest", &noise(ENTRY_BYTES_MAX - 3 * SECTION_BYTES_MAX - 360)).unwrap();
    publish(node, &noise(SECTION_BYTES_MAX - 2))
}

fn value_in(records: &Records, author: &Gossip) -> Option<String> {
    records.get(&author.identity.id())?.section(SECTION)
}

async fn until_seen(node: &Gossip, author: &Gossip, value: &str) {
    with_timeout(node.records().wait_for(|records| value_in(records, author).as_deref() == Some(value))).await.unwrap();
}

/// Creates a CA that these members trust.
fn authority(members: &[Arc<Gossip>]) -> Ca {
    let now = UNIX_EPOCH + Duration::from_secs(1_800_000_000);
    let authority = Ca::create(CaKind::Node, "test", now).unwrap();
    for member in members {
        member.trust(authority.fingerprint());
    }
    authority
}

fn decisions(revision: u64) -> Decisions {
    let decisions = json!({
        "incarnation": 0, "since": 0, "lastChange": revision, "revision": revision, "members": [], "features": [],
        "removed": [], "memberCount": 0, "settings": 0,
    });
    serde_json::from_value(decisions).unwrap()
}

async fn until_decided(node: &Gossip, revision: u64) {
    with_timeout(node.decided().wait_for(|decided| decided.latest() == Some(&decisions(revision)))).await.unwrap();
}

async fn digest_of(node: &Gossip) -> Bytes {
    node.server.request(node.identity.id(), None).await.unwrap().message.unwrap()
}

/// Returns the answer to `victim` of an unmodified chitchat whose state `forge` has set.
async fn forged_answer(victim: &Gossip, liar: NodeId, forge: impl FnOnce(&mut Chitchat)) -> Bytes {
    let mut instance = Instance::start(liar, Duration::from_secs(3600), Arc::default()).await.unwrap();
    forge(&mut *instance.state().await);

    let syn = ChitchatMessage::deserialize(&mut &digest_of(victim).await[..]).unwrap();
    instance.process(syn).await.unwrap().unwrap()
}

#[tokio::test(start_paused = true)]
async fn entries_pass_through_other_members_in_both_directions() {
    let nodes = members(3);
    let authority = authority(&nodes);
    publish(&nodes[0], "before the link");
    let _links = [link(&nodes[0], &nodes[1]), link(&nodes[1], &nodes[2])];
    until_seen(&nodes[2], &nodes[0], "before the link").await;

    publish(&nodes[2], "after the link");
    until_seen(&nodes[0], &nodes[2], "after the link").await;

    nodes[0].announce(&authority, decisions(1)).unwrap();
    until_decided(&nodes[2], 1).await;
    assert!(nodes[1].hears_voter());
    assert!(!nodes[2].hears_voter());
}

#[tokio::test(start_paused = true)]
async fn records_follow_the_membership() {
    let nodes = members(20);
    set_members(&nodes[0], &nodes[..2]);
    for node in &nodes[2..] {
        nodes[1].merge_record(publish_noise(node));
    }

    // The records of the unknown members would fill several messages.
    let _link = link(&nodes[0], &nodes[1]);
    for value in ["first", "second"] {
        publish(&nodes[1], value);
        until_seen(&nodes[0], &nodes[1], value).await;
    }
    assert_eq!(nodes[0].export().len(), 1);
    let small_digest = digest_of(&nodes[0]).await.len();

    set_members(&nodes[0], &nodes);
    with_timeout(nodes[0].records().wait_for(|records| records.len() == 19)).await.unwrap();
    assert_eq!(digest_of(&nodes[0]).await.len(), small_digest + 18 * DIGEST_BYTES_PER_MEMBER);
    let saved = nodes[0].export();

    // A neighbor that does not know of the removals does not bring those members back.
    set_members(&nodes[0], &nodes[..2]);
    publish(&nodes[1], "third");
    until_seen(&nodes[0], &nodes[1], "third").await;
    assert_eq!(digest_of(&nodes[0]).await.len(), small_digest);
    assert_eq!(nodes[0].export().len(), 1);
    assert_eq!(Gossip::new(nodes[0].identity.clone(), nodes[0].peers.clone(), &saved).export().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn largest_record_spreads_in_a_cluster_above_the_limit() {
    let nodes = members(2);
    let worker = |id: u64| {
        let key = KeyFingerprint(crate::key::sha256(&[&id.to_le_bytes()]));
        Peer { id: NodeId(id), key, addresses: Vec::new(), role: Role::Worker, name: String::new() }
    };
    for node in &nodes {
        node.peers.amend((0..2 * MEMBERS_MAX as u64).map(worker).collect());
    }
    authority(&nodes);

    let value: String = publish_noise(&nodes[0]).section(SECTION).unwrap();
    let _link = link(&nodes[0], &nodes[1]);
    until_seen(&nodes[1], &nodes[0], &value).await;
}

/// What a liar claims about one author.
struct Lie {
    author: Author,
    values: Vec<(&'static str, VersionedValue)>,
    max_version: u64,
    last_gc_version: u64,
}

impl Lie {
    fn new(author: Author, text: &str, version: u64) -> Self {
        let value = VersionedValue { value: text.into(), version, status: DeletionStatus::Set };
        Self { author, values: vec![("e", value)], max_version: version, last_gc_version: 0 }
    }

    /// Returns the lies that need no key, about an author with a replaced entry and one that the victim lacks.
    fn about(author: Author, old: &Entry, next: &Entry) -> Vec<Self> {
        let genuine = || Self::new(author, &next.text, next.version);
        let now = tokio::time::Instant::now();

        let mut lies = vec![
            Self::new(author, &old.text, u64::MAX),
            Self::new(author, &old.text, next.version),
            Self::new(author, &next.text, next.version + 1),
            Self::new(author, &next.text.replace('{', "{ "), next.version),
            Self::new(author, "garbage", next.version),
            Self { values: Vec::new(), ..genuine() },
            Self { last_gc_version: u64::MAX, ..genuine() },
        ];
        for status in [DeletionStatus::Deleted(now), DeletionStatus::DeleteAfterTtl(now)] {
            let mut lie = genuine();
            lie.values[0].1.status = status;
            lies.push(lie);
        }

        let mut other_key = genuine();
        other_key.values[0].0 = "other";
        lies.push(other_key);
        lies
    }

    fn apply(self, state: &mut Chitchat) {
        let values = self.values.into_iter().map(|(key, value)| (key.to_owned(), value));
        state.reset_node_state_if_update(&self.author.chitchat_id(), values, self.max_version, self.last_gc_version);
    }
}

#[tokio::test(start_paused = true)]
async fn lies_change_nothing_and_block_nothing() {
    let nodes = members(4);
    let [author, victim, bystander, liar] = &nodes[..] else { unreachable!() };
    let trusted = authority(&nodes);
    let member = Author::Member(author.identity.id());
    let cluster = Author::cluster(trusted.fingerprint());
    let signed = |authority: &Ca, revision| SignedDecisions::sign(authority, decisions(revision)).unwrap().entry;

    let old = publish(author, "old");
    victim.merge_record(publish(author, "current"));
    victim.announce(&trusted, decisions(20)).unwrap();
    let own = publish(victim, "own");
    let _behind = link(victim, bystander);
    until_decided(bystander, 20).await;

    let mut lies = Lie::about(member, &old.entry, &publish(author, "next").entry);
    lies.extend(Lie::about(cluster, &signed(&trusted, 10), &signed(&trusted, 30)));
    lies.push(Lie::new(Author::Member(own.member), &own.entry.text, u64::MAX));

    let by_liar = Record::sign(&liar.identity, 1 << 40, Sections::new()).unwrap().entry;
    let by_other_ca = signed(&authority(&[]), 99);
    lies.push(Lie::new(member, &by_liar.text, by_liar.version));
    lies.push(Lie::new(cluster, &by_liar.text, by_liar.version));
    lies.push(Lie::new(cluster, &by_other_ca.text, by_other_ca.version));

    let records = victim.export();
    let liar = liar.identity.id();
    for (number, lie) in lies.into_iter().enumerate() {
        assert!(victim.server.request(liar, None).await.is_some(), "the ban has ended");
        let message = forged_answer(victim, liar, |state| lie.apply(state)).await;

        assert!(victim.server.request(liar, Some(message)).await.is_none(), "lie {number} was accepted");
        assert!(victim.server.request(liar, None).await.is_none(), "the liar is banned");
        assert_eq!(victim.export(), records, "lie {number}");
        assert_eq!(victim.decided.borrow().latest(), Some(&decisions(20)), "lie {number}");

        // The clock is paused, so this lets the links finish and then skips the ban.
        let forwarded = tokio::time::timeout(server::BAN, bystander.records().changed()).await.is_ok();
        assert!(!forwarded, "lie {number}");
    }

    author.announce(&trusted, decisions(30)).unwrap();
    let _link = link(author, victim);
    until_seen(bystander, author, "next").await;
    until_decided(bystander, 30).await;
}

#[tokio::test(start_paused = true)]
async fn invented_member_is_not_tracked() {
    let nodes = members(2);
    let non_member = publish(&members(1)[0], "let me in");
    let liar = nodes[1].identity.id();
    let digest_size = digest_of(&nodes[0]).await.len();

    let forge = |state: &mut Chitchat| set_entry(state, Author::Member(non_member.member), Some(&non_member.entry));
    let message = forged_answer(&nodes[0], liar, forge).await;
    nodes[0].server.request(liar, Some(message)).await.unwrap();

    assert!(nodes[0].export().is_empty());
    assert_eq!(digest_of(&nodes[0]).await.len(), digest_size);
}

#[tokio::test(start_paused = true)]
async fn message_that_makes_chitchat_panic_only_bans_its_sender() {
    let nodes = members(3);

    // A node's header, a value at version 9, and then a highest version of 5.
    let mut delta = vec![0];
    chitchat::Serializable::serialize(&Author::Member(nodes[1].identity.id()).chitchat_id(), &mut delta);
    delta.extend([0; 16]);
    delta.extend([1, 1, 0, b'e', 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 0]);
    delta.extend([2, 5, 0, 0, 0, 0, 0, 0, 0]);
    let ack = [&[0x53, 0xb0, 0, 2, 2, delta.len() as u8, 0], &delta[..], &[0]].concat();

    assert!(fuzz::gossip_message(&ack));
    assert!(nodes[0].server.request(nodes[2].identity.id(), Some(ack.into())).await.is_none());

    publish(&nodes[1], "afterwards");
    let _link = link(&nodes[0], &nodes[1]);
    until_seen(&nodes[0], &nodes[1], "afterwards").await;
}

#[tokio::test(start_paused = true)]
async fn worker_notices_a_rotation_and_follows_once_it_trusts_the_new_ca() {
    let nodes = members(2);
    let [voter, worker] = &nodes[..] else { unreachable!() };
    let old = authority(&nodes);
    voter.announce(&old, decisions(5)).unwrap();
    let link = link(voter, worker);
    with_timeout(worker.informants().wait_for(|informants| !informants.is_empty())).await.unwrap();

    let new = authority(&nodes[..1]);
    voter.announce(&new, decisions(6)).unwrap();
    with_timeout(worker.informants().wait_for(Vec::is_empty)).await.unwrap();

    worker.trust(new.fingerprint());
    worker.announce(&old, decisions(7)).unwrap();
    until_decided(worker, 6).await;
    with_timeout(worker.informants().wait_for(|informants| !informants.is_empty())).await.unwrap();

    drop(link);
    with_timeout(worker.informants().wait_for(Vec::is_empty)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn member_that_lost_its_version_overtakes_its_old_record() {
    let nodes = members(2);
    let sections = Sections::from([(SECTION.into(), "old".into())]);
    nodes[1].merge_record(Arc::new(Record::sign(&nodes[0].identity, 1 << 40, sections).unwrap()));

    publish(&nodes[0], "new");
    let _link = link(&nodes[0], &nodes[1]);
    until_seen(&nodes[1], &nodes[0], "new").await;
}

#[tokio::test]
async fn valid_signature_needs_the_pinned_key() {
    let nodes = members(2);
    let record = publish(&nodes[0], "value");

    let verified = Record::verify(&record.entry.text, |_| Some(nodes[1].identity.fingerprint()));
    assert_eq!(verified, Err(InvalidEntry::Forged));
}

#[tokio::test]
async fn oversized_section_leaves_the_record_unchanged() {
    let node = &members(1)[0];
    let largest = "x".repeat(SECTION_BYTES_MAX - 2);
    node.publish("second", &largest).unwrap();
    node.publish("third", &largest).unwrap();
    let record = publish(node, &largest);

    assert!(node.publish(SECTION, &format!("{largest}x")).is_err());
    assert!(node.publish("fourth", &largest).is_err());
    assert_eq!(node.export(), [&*record.entry.text]);
}

#[test]
fn rejects_too_many_compressed_blocks() {
    let empty_block = [1, 9, 0, 0x28, 0xb5, 0x2f, 0xfd, 0x20, 0, 1, 0, 0];
    let ack = |blocks: usize| [&[0x53, 0xb0, 0, 2], &empty_block.repeat(blocks)[..], &[0]].concat();

    assert!(fuzz::gossip_message(&ack(512)));
    assert!(!fuzz::gossip_message(&ack(513)));
}

#[test]
fn reads_stored_samples() {
    assert!(fuzz::gossip_entry(fuzz::GOSSIP_RECORD.as_bytes()));

    let received = message::decode(fuzz::GOSSIP_SYN, [Author::Cluster(7)].into_iter()).unwrap();
    assert_eq!(received.has_decisions, Some(true));
    assert_eq!(received.message.serialize_to_vec(), fuzz::GOSSIP_SYN);
}
