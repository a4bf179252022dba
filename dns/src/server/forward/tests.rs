//! Tests the forwarder with simulated servers and a paused clock.

use std::cell::Cell;
use std::io;
use std::net::Ipv4Addr;

use futures::future::BoxFuture;
use hickory_proto::op::OpCode;
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{RData, Record};
use tokio::time::timeout;

use super::*;
use crate::server::message::labels;
use crate::server::message::name;
use crate::server::outages::FORGET_AFTER;

/// The delay of a server that never responds in time.
const DEAD: u16 = u16::MAX;

thread_local! {
    static IS_LINE_DOWN: Cell<bool> = const { Cell::new(false) };
    static QUERIES: Cell<usize> = const { Cell::new(0) };
}

/// A server that responds after as many milliseconds as its port number.
fn simulated(server: SocketAddr, request: &Request) -> BoxFuture<'_, io::Result<Message>> {
    QUERIES.set(QUERIES.get() + 1);
    let delay = if IS_LINE_DOWN.get() { DEAD } else { server.port() };

    let mut response = Message::response(1, OpCode::Query);
    if labels(&request.query.name) == ["broken"] {
        response.metadata.response_code = ResponseCode::ServFail;
    } else {
        response.add_answer(Record::from_rdata(request.query.name.clone(), 60, RData::A(A(Ipv4Addr::LOCALHOST))));
    }

    Box::pin(async move {
        sleep_until(Instant::now() + Duration::from_millis(delay.into())).await;
        Ok(response)
    })
}

fn forwarder(delays: &[u16]) -> Forwarder {
    let servers = delays.iter().map(|delay| (Ipv4Addr::LOCALHOST, *delay).into()).collect();
    Forwarder { exchange: simulated, ..Forwarder::new(Upstream { servers }, Metrics::default()) }
}

/// Returns the milliseconds until a lookup succeeded or failed.
async fn lookup(forwarder: &Forwarder, host: &str) -> Result<u128, u128> {
    let query = Query::query(name(host).unwrap(), RecordType::A);
    let started = Instant::now();
    let outcome = forwarder.resolve(Request { query, dnssec_ok: false, checking_disabled: false }, Vec::new()).await;

    let millis = started.elapsed().as_millis();
    if outcome.is_ok_and(|response| is_usable(&response)) { Ok(millis) } else { Err(millis) }
}

/// Runs the checks for a while, and returns how many servers are failing then.
async fn failing_after(forwarder: &Forwarder, seconds: u64) -> usize {
    timeout(Duration::from_secs(seconds), forwarder.check_outages()).await.unwrap_err();
    forwarder.failing_servers().len()
}

#[tokio::test(start_paused = true)]
async fn slow_responses_are_delivered_and_dead_servers_are_bypassed() {
    // The servers' delays, and the times of the first and of a later lookup.
    let cases: [(&[u16], u128, u128); 5] = [
        (&[2500], 2500, 2500),
        (&[9000], 9000, 9000),
        (&[DEAD, 10], 260, 10),
        (&[DEAD, 4000], 4250, 4000),
        (&[2500, DEAD, 10], 510, 10),
    ];

    for (delays, first, later) in cases {
        let forwarder = forwarder(delays);
        assert_eq!(lookup(&forwarder, "a").await, Ok(first), "{delays:?}");
        assert_eq!(lookup(&forwarder, "a").await, Ok(0), "{delays:?} is cached");
        assert_eq!(lookup(&forwarder, "b").await, Ok(later), "{delays:?}");
        assert_eq!(failing_after(&forwarder, 6).await, 0, "{delays:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn outage_is_reported_and_ends_without_a_client() {
    let forwarder = forwarder(&[3000, 4000]);

    IS_LINE_DOWN.set(true);
    assert_eq!(lookup(&forwarder, "a").await, Err(10_000));
    assert_eq!(failing_after(&forwarder, 5).await, 2);
    assert_eq!(lookup(&forwarder, "b").await, Err(2000));

    IS_LINE_DOWN.set(false);
    assert_eq!(failing_after(&forwarder, 4).await, 0);
    assert_eq!(lookup(&forwarder, "c").await, Ok(3000));
}

#[tokio::test(start_paused = true)]
async fn broken_domain_or_missing_upstream_is_no_outage() {
    for delays in [&[10][..], &[]] {
        let forwarder = forwarder(delays);
        lookup(&forwarder, "broken").await.unwrap_err();
        assert_eq!(failing_after(&forwarder, 6).await, 0, "{delays:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn checks_stop_when_clients_are_idle() {
    let forwarder = forwarder(&[DEAD]);
    lookup(&forwarder, "a").await.unwrap_err();
    assert_eq!(failing_after(&forwarder, FORGET_AFTER.as_secs() + 20).await, 0);

    QUERIES.set(0);
    failing_after(&forwarder, 3600).await;
    assert_eq!(QUERIES.get(), 0);
}
