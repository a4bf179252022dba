//! Tests records, and members that are linked by in-memory streams.

use std::time::Duration;

use tokio::task::{JoinHandle, JoinSet};

use super::reconcile::{Entry, step};
use super::record::RECORD_BYTES_MAX;
use super::transport::Codec;
use super::wire::{Frame, SCOPE_MAX, Summary};
use super::*;
use crate::rpc::codec;
use crate::testing::with_timeout;
use crate::{Channel, Peer, Role, fuzz};

const SECTION: &str = "test";

fn members(count: usize) -> Vec<Arc<Gossip>> {
    let start = |_| Gossip::new(Arc::new(Identity::ephemeral(&mut rand::rng()).unwrap()), PeerTable::new(), &[]);
    let members: Vec<_> = (0..count).map(start).collect();

    for member in &members {
        set_members(member, &members);
    }
    members
}

fn set_members(node: &Gossip, members: &[Arc<Gossip>]) {
    let peers = members.iter().map(|member| Peer {
        id: member.identity.id(),
        key: member.identity.fingerprint(),
        addresses: Vec::new(),
        role: Role::Worker,
        name: String::new(),
    });
    node.peers.replace(peers.collect(), &[]);
}

fn restart(node: &Gossip, saved: &[String]) -> Arc<Gossip> {
    Gossip::new(node.identity.clone(), node.peers.clone(), saved)
}

/// Returns a caller's channel to `callee`, and the task that serves it.
fn call(callee: &Arc<Gossip>) -> (Channel, JoinHandle<Result<(), LinkError>>) {
    let ends: [_; 2] = tokio::io::duplex(1 << 20).into();
    let [near, far] = ends.map(tokio::io::split).map(|(reader, writer)| Channel::new(reader, writer));
    (near, tokio::spawn(Link::serve(callee.clone(), NodeId(1), far)))
}

/// Links two members until the result is dropped.
async fn link(caller: &Arc<Gossip>, callee: &Arc<Gossip>) -> JoinSet<Result<(), LinkError>> {
    let link = Link::greet(caller.clone(), callee.identity.id(), call(callee).0).await.unwrap();
    JoinSet::from_iter([link.run()])
}

fn publish(node: &Gossip, value: &str) -> Arc<Record> {
    node.publish(SECTION, &value).unwrap();
    node.records.borrow()[&node.identity.id()].clone()
}

fn value_in(records: &Records, author: &Gossip) -> Option<String> {
    records.get(&author.identity.id())?.section(SECTION)
}

async fn until_seen(node: &Gossip, author: &Gossip, value: &str) {
    with_timeout(node.records().wait_for(|records| value_in(records, author).as_deref() == Some(value))).await.unwrap();
}

/// Sends `text` as the record of `member`, under the highest version that chitchat has.
async fn send_inflated(to: &Arc<Gossip>, member: NodeId, text: Option<&str>) -> Result<(), LinkError> {
    let records = to.records.borrow().clone();
    let syn = step(&[Entry::of(member, &records)], None).await.unwrap().message;
    let inflated = Entry { member, version: u64::MAX, text: text.map(String::from) };
    let message = step(&[inflated], syn.as_deref()).await.unwrap().message.unwrap();

    let (mut channel, served) = call(to);
    for frame in [Frame::Hello(Summary::of(&records)), Frame::Chitchat { scope: vec![member], message }] {
        channel.send(&codec::encode(&frame)).await.unwrap();
    }
    channel.finish().await.unwrap();
    with_timeout(served).await.unwrap()
}

#[tokio::test]
async fn changes_pass_through_other_members_in_both_directions() {
    let nodes = members(3);
    publish(&nodes[0], "before the link");
    let _links = [link(&nodes[0], &nodes[1]).await, link(&nodes[1], &nodes[2]).await];
    until_seen(&nodes[2], &nodes[0], "before the link").await;

    publish(&nodes[2], "after the link");
    until_seen(&nodes[0], &nodes[2], "after the link").await;
}

#[tokio::test]
async fn new_link_transfers_more_than_one_message_holds() {
    let nodes = members(2 * SCOPE_MAX + 1);
    let noise = |length| (0..length).map(|_| rand::random_range('#'..='[')).collect::<String>();
    for node in &nodes[1..] {
        for section in ["second", "third"] {
            node.publish(section, &noise(SECTION_BYTES_MAX - 2)).unwrap();
        }
        node.publish("rest", &noise(RECORD_BYTES_MAX - 3 * SECTION_BYTES_MAX - 360)).unwrap();
        nodes[1].merge(&publish(node, &noise(SECTION_BYTES_MAX - 2)));
    }

    let _link = link(&nodes[0], &nodes[1]).await;
    with_timeout(nodes[0].records().wait_for(|records| records.len() == 2 * SCOPE_MAX)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn link_between_equal_members_is_silent() {
    let nodes = members(2);
    publish(&nodes[0], "same");
    let hello = Frame::Hello(Summary::of(&restart(&nodes[1], &nodes[0].export()).records.borrow()));

    let (mut channel, _served) = call(&nodes[0]);
    channel.send(&codec::encode(&hello)).await.unwrap();
    assert_eq!(Frame::decode(&channel.receive().await.unwrap().unwrap()), Ok(Frame::Welcome));

    publish(&nodes[0], "same");
    assert!(tokio::time::timeout(Duration::from_secs(86_400), channel.receive()).await.is_err());
}

#[tokio::test]
async fn inflated_versions_neither_displace_nor_block_a_record() {
    let nodes = members(3);
    let [author, reader, other] = &nodes[..] else { unreachable!() };
    let id = author.identity.id();
    let old = publish(author, "old value");
    reader.merge(&publish(author, "current"));

    send_inflated(reader, id, Some(old.text())).await.unwrap();
    send_inflated(reader, id, None).await.unwrap();

    let altered = old.text().replace("\"version\":", "\"version\":99");
    let renamed = publish(other, "forged").text().replace(&other.identity.id().to_string(), &id.to_string());
    for forged in [altered, renamed] {
        let outcome = send_inflated(reader, id, Some(&forged)).await;
        assert!(matches!(outcome, Err(LinkError::Record(InvalidRecord::Forged(_)))), "{outcome:?}");
    }
    assert_eq!(value_in(&reader.records.borrow(), author).unwrap(), "current");

    publish(author, "next");
    let _link = link(author, reader).await;
    until_seen(reader, author, "next").await;
}

#[tokio::test]
async fn member_that_lost_its_version_overtakes_its_old_record() {
    let nodes = members(2);
    let sections = Sections::from([(SECTION.into(), "old".into())]);
    nodes[1].merge(&Arc::new(Record::sign(&nodes[0].identity, 1 << 40, sections).unwrap()));

    publish(&nodes[0], "new");
    let _link = link(&nodes[0], &nodes[1]).await;
    until_seen(&nodes[1], &nodes[0], "new").await;
}

#[tokio::test]
async fn records_follow_the_membership() {
    let nodes = members(3);
    set_members(&nodes[0], &nodes[..2]);
    nodes[1].merge(&publish(&nodes[2], "joined"));
    publish(&nodes[1], "known");

    let _link = link(&nodes[0], &nodes[1]).await;
    until_seen(&nodes[0], &nodes[1], "known").await;
    assert_eq!(value_in(&nodes[0].records.borrow(), &nodes[2]), None);

    set_members(&nodes[0], &nodes);
    until_seen(&nodes[0], &nodes[2], "joined").await;

    let saved = nodes[0].export();
    set_members(&nodes[0], &nodes[..2]);
    nodes[0].forget_former_members();
    assert_eq!(nodes[0].export().len(), 1);
    assert_eq!(restart(&nodes[0], &saved).export(), nodes[0].export());
}

#[test]
fn valid_signature_needs_the_pinned_key() {
    let nodes = members(2);
    let record = publish(&nodes[0], "value");

    let verified = Record::verify(record.text(), |_| Some(nodes[1].identity.fingerprint()));
    assert_eq!(verified, Err(InvalidRecord::Forged(record.member())));
}

#[test]
fn oversized_section_leaves_the_record_unchanged() {
    let node = &members(1)[0];
    let largest = "x".repeat(SECTION_BYTES_MAX - 2);
    node.publish("second", &largest).unwrap();
    node.publish("third", &largest).unwrap();
    let record = publish(node, &largest);

    assert!(node.publish(SECTION, &format!("{largest}x")).is_err());
    assert!(node.publish("fourth", &largest).is_err());
    assert_eq!(node.export(), [record.text()]);
}

#[tokio::test]
async fn codec_rejects_bad_messages_without_waiting() {
    let many_blocks = [0x28, 0xb5, 0x2f, 0xfd].repeat(17);
    for (message, reason) in [(&b"garbage"[..], "malformed"), (&many_blocks, "compressed blocks")] {
        let error = Codec::open().await.unwrap().decode(message).await.unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[test]
fn reads_stored_samples() {
    assert!(fuzz::gossip_record(fuzz::GOSSIP_RECORD.as_bytes()));

    assert_eq!(Frame::decode(&[0, 1, 0, 0, 0, 0, 0, 0, 0, 0]), Ok(Frame::Hello(Summary::of(&Records::new()))));
    assert_eq!(Frame::decode(&[2, 1, 7, 1, 9]), Ok(Frame::Chitchat { scope: vec![NodeId(7)], message: vec![9] }));
    assert!(Frame::decode(&[0, 0]).is_err(), "a summary without buckets");
}
