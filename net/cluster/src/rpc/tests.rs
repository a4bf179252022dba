//! Tests authorization, typed streams and the check of stored samples.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::future::{BoxFuture, ok};

use super::*;
use crate::{Caller, Channel, ChannelError, Dial, DialError, Method, NodeId, Protocol, Role};

const NODE: NodeId = NodeId(1);

fn example<Q, R>(callers: Callers) -> Call<Q, R> {
    Call::declared("EXAMPLE", Protocol::Rpc, 1, callers)
}

impl Dial for Handlers {
    fn open(&self, _: NodeId, protocol: Protocol, method: Method) -> BoxFuture<'_, Result<Channel, DialError>> {
        let call = self.authorize(Caller::Member(NODE, Role::Worker), protocol, method.number()).unwrap();
        let (ours, theirs) = Channel::pair(64);
        tokio::spawn(call.serve(theirs));
        Box::pin(ok(ours))
    }
}

#[test]
fn only_declared_callers_reach_a_handler() {
    let member = |role| Caller::Member(NODE, role);
    let everyone = [Caller::Anonymous, member(Role::Worker), member(Role::Standby), member(Role::Voter)];

    for (callers, expect) in [
        (Callers::Members, [false, true, true, true]),
        (Callers::LogHolders, [false, false, true, true]),
        (Callers::Voters, [false, false, false, true]),
    ] {
        let handlers = Handlers::default();
        handlers.unary(example::<Empty, Empty>(callers), (), |(), _, ()| ok(()));

        let allowed = |protocol, number| everyone.map(|caller| handlers.authorize(caller, protocol, number).is_ok());
        assert_eq!(allowed(Protocol::Rpc, 1), expect, "{callers:?}");
        assert_eq!(allowed(Protocol::Rpc, 2), [false; 4]);
        assert_eq!(allowed(Protocol::Pipe, 1), [false; 4]);
    }
}

#[test]
#[should_panic(expected = "two calls have the same number")]
fn another_call_cannot_replace_a_handler() {
    let handlers = Handlers::default();
    for name in ["FIRST", "SECOND"] {
        handlers.unary(
            Call::<Empty, Empty>::declared(name, Protocol::Rpc, 1, Callers::Members),
            (),
            |(), _, ()| ok(()),
        );
    }
}

#[tokio::test]
async fn unary_call_fails_if_the_request_is_too_large_or_the_handler_fails() {
    let parse = example::<Json<String, 4>, Bincode<u32>>(Callers::Members);
    let handlers = Handlers::default();
    handlers.unary(parse, (), |(), _, text| async move { Ok(text.parse()?) });

    assert_eq!(parse.call(&handlers, NODE, &"12".into()).await.unwrap(), 12);
    for request in ["123", "x"] {
        assert!(matches!(parse.call(&handlers, NODE, &request.into()).await, Err(CallError::Closed)), "{request}");
    }
}

#[tokio::test]
async fn each_part_of_a_stream_has_its_own_encoding_and_limit() {
    let upload = example::<Then<Json<u32>, Many<Raw<2>>>, Hold>(Callers::Members);
    let ((sender, mut hold), (holder, receiver)) = upload.pair();

    let mut sender = sender.send(&12345).await.unwrap();
    for content in ["ab", "abc"] {
        sender.send(&Bytes::from(content)).await.unwrap();
    }

    let (header, mut receiver) = receiver.receive().await.unwrap();
    assert_eq!(header, 12345);
    assert_eq!(receiver.receive().await.unwrap().unwrap(), "ab");
    assert!(matches!(receiver.receive().await, Err(CallError::Channel(ChannelError::TooLarge(3)))));

    assert!(futures::poll!(Box::pin(hold.closed())).is_pending());
    drop(holder);
    hold.closed().await;
}

/// Each declaration must match a heading, so this covers the calls of all crates.
#[test]
fn numbers_are_unique_among_current_and_retired_calls() {
    let stored = samples::stored().unwrap();
    let mut numbers = BTreeSet::new();

    for heading in stored.lines().filter(|line| line.starts_with(char::is_alphabetic)) {
        let protocol_and_number: Vec<_> = heading.split(' ').take(2).collect();
        assert!(numbers.insert(protocol_and_number), "`{heading}` reuses a number");
    }
    assert!(stored.contains("\nRpc 0x018 HINTS retired\n"));
}

#[test]
fn sample_check_rejects_missing_and_changed_entries() {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Request {
        name: Option<u8>,
    }

    for (entry, expect) in [
        ("0x001 EXAMPLE Voters\n> {\"name\":1}\n< hex:07", true),
        ("0x001 EXAMPLE Voters\n> {}\n< hex:07", true),
        ("0x001 EXAMPLE Voters\n> {\"oldName\":1}\n< hex:07", false),
        ("0x001 EXAMPLE Voters\n> {}\n< hex:0700", false),
        ("0x001 EXAMPLE Voters\n> {}\n\n< hex:07", false),
        ("0x001 EXAMPLE Voters\n> {}\n< hex:07\n<< hex:07", false),
        ("0x001 EXAMPLE Members\n> {}\n< hex:07", false),
        ("0x001 EXAMPLE retired\n> {}\n< hex:07", false),
        ("0x001 ANOTHER Voters\n> {}\n< hex:07", false),
        ("0x002 EXAMPLE Voters\n> {}\n< hex:07", false),
    ] {
        let call = example::<Json<Request>, Bincode<u8>>(Callers::Voters);
        assert_eq!(samples::check_against(call, &format!("Rpc {entry}")).is_ok(), expect, "{entry}");
    }
}
