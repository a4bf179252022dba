//! Finds out whether other machines can connect to this node's API port (ADR 170).
//!
//! A firewall exempts the node's own connections, so only its neighbours can test that. Each member connects to the next
//! one in the order of IDs, and tells it about a failure. That member then has several neighbours repeat the test.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use membership_core::Member;
use membership_core::fitness::Fault;
use net_cluster::router::{Path, Via};
use net_cluster::rpc::{Bincode, Handlers, Nothing};
use net_cluster::{Dial, Endpoint, NodeId, Pace, declare_calls};
use node_base::handles::Members;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// Interval between a member's tests of the next one. Each takes four packets.
const PERIOD: Duration = Duration::from_secs(5);

/// Pause between a member's requests for tests of its own port.
const RETEST_PAUSE: Duration = Duration::from_secs(2);

/// How long a test waits. It allows for one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// How long a call may take, including the test.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);

/// How many neighbours are asked to repeat a test.
const WITNESSES: usize = 3;

/// The faults that these tests find.
const PORT_FAULTS: [Fault; 2] = [Fault::ApiPort, Fault::ApiPortSuspected];

declare_calls! {
    /// Tells the callee that the caller cannot connect to its API port.
    DOUBT_API_PORT = Rpc 0x080 for Members: Nothing => Nothing;

    /// Queries whether the callee can connect to the caller's API port. `None` means that it cannot test that.
    TEST_API_PORT = Rpc 0x081 for Members: Nothing => Bincode<Option<bool>, 16>;
}

/// The actor that tests API ports.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct PortTester {
    pub members: Members,
    pub endpoint: Endpoint,
}

/// A reachable member on this node's network, and the address of its API there.
struct Neighbour {
    id: NodeId,
    api: SocketAddr,
}

impl PortTester {
    /// Serves the testers of other members.
    pub fn register(&self, handlers: &Handlers) {
        handlers.unary(DOUBT_API_PORT, self.members.clone(), |members, _, ()| async move {
            members.liveness.fitness.api_port_doubted.notify_one();
            Ok(())
        });

        handlers.unary(TEST_API_PORT, self.clone(), |tester, caller, ()| async move {
            let feed = tester.members.feed.get();
            match feed.as_ref().and_then(|feed| tester.neighbour(feed.member(caller)?)) {
                Some(caller) => Ok(Some(connects(caller.api).await)),
                None => Ok(None),
            }
        });
    }

    /// Runs until it is dropped.
    pub async fn run(self) {
        tokio::join!(self.test_next_member(), self.test_own_port());
    }

    async fn test_next_member(&self) {
        loop {
            clock::tick(PERIOD).await;

            if let Some(next) = self.neighbours(1).pop()
                && !connects(next.api).await
            {
                // The next test repeats the call. A member of release 0.4.0 rejects it.
                let _ = timeout(CALL_TIMEOUT, DOUBT_API_PORT.call(&self.endpoint, next.id, &())).await;
            }
        }
    }

    async fn test_own_port(&self) {
        let fitness = &self.members.liveness.fitness;
        let test = async |witness: Neighbour| {
            timeout(CALL_TIMEOUT, TEST_API_PORT.call(&self.endpoint, witness.id, &())).await.ok()?.ok()?
        };

        // After a restart of this actor, an earlier finding must be checked again.
        let mut found = PORT_FAULTS.into_iter().find(|fault| fitness.found.borrow().contains(*fault));
        loop {
            if found.is_none() {
                fitness.api_port_doubted.notified().await;
            }

            let results = join_all(self.neighbours(WITNESSES).into_iter().map(test)).await;
            found = fault_of(&results);
            if found == Some(Fault::ApiPortSuspected) && self.is_witness_at_fault().await {
                found = None;
            }

            for fault in PORT_FAULTS {
                fitness.set_fault(fault, found == Some(fault));
            }
            sleep(RETEST_PAUSE).await;
        }
    }

    /// Returns whether the only witness is the one with a blocked port. If a firewall blocks the port in both directions,
    /// two neighbours accuse each other, and only the healthy one can connect to another site.
    async fn is_witness_at_fault(&self) -> bool {
        let Some(witness) = self.neighbours(1).pop() else { return false };
        let elsewhere = join_all(self.distant_ports().into_iter().map(connects));

        let (reaches_witness, elsewhere) = tokio::join!(connects(witness.api), elsewhere);
        !reaches_witness && elsewhere.contains(&true)
    }

    /// Returns the API ports of a few members at other sites that are not behind a NAT.
    fn distant_ports(&self) -> Vec<SocketAddr> {
        let Some(feed) = self.members.feed.get() else { return Vec::new() };

        let port = |(id, path): (NodeId, Path)| {
            let member = feed.member(id).filter(|member| !member.is_closed())?;
            let Via::Direct(address) = path.via else { return None };
            let api = SocketAddr::new(address.ip().to_canonical(), member.api_addresses.first()?.port());
            (self.endpoint.pace(id) == Pace::Distant).then_some(api)
        };
        self.endpoint.router().paths().into_iter().filter_map(port).take(WITNESSES).collect()
    }

    /// Returns up to `count` neighbours, starting after this node's ID.
    fn neighbours(&self, count: usize) -> Vec<Neighbour> {
        let Some(feed) = self.members.feed.get() else { return Vec::new() };

        let (before, after) =
            feed.members.split_at(feed.members.partition_point(|member| member.id < self.members.local_id));
        after.iter().chain(before).filter_map(|member| self.neighbour(member)).take(count).collect()
    }

    fn neighbour(&self, member: &Member) -> Option<Neighbour> {
        let id = member.id;
        let is_near = id != self.members.local_id && self.endpoint.pace(id) == Pace::Local;
        if !is_near || self.members.liveness.unreachable_for(id).is_some() {
            return None;
        }

        // Two homes in one zone can use the same subnet, so behind a NAT only a direct path verifies an address. An idle
        // link has no path, and then a measured site is evidence enough.
        let router = self.endpoint.router();
        let verified: Vec<SocketAddr> = match router.separates(id).then(|| router.paths().get(&id).map(|path| path.via))
        {
            None => member.addresses.clone(),
            Some(None) if member.zone.is_empty() => member.addresses.clone(),
            Some(Some(Via::Direct(address))) => vec![address],
            Some(_) => return None,
        };

        let is_verified = |api: &&SocketAddr| verified.iter().any(|address| address.ip().to_canonical() == api.ip());
        member.api_addresses.iter().find(is_verified).map(|api| Neighbour { id, api: *api })
    }
}

async fn connects(address: SocketAddr) -> bool {
    let Ok(Ok(stream)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await else { return false };

    // A reset is one packet instead of three, and leaves no socket waiting. Without it, the test is still valid.
    let _ = stream.set_zero_linger();
    true
}

/// Returns the fault that the witnesses' results show.
fn fault_of(results: &[Option<bool>]) -> Option<Fault> {
    if results.contains(&Some(true)) {
        return None;
    }

    match results.iter().flatten().count() {
        0 => None,
        1 => Some(Fault::ApiPortSuspected),
        _ => Some(Fault::ApiPort),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_witness_cannot_declare_a_port_blocked() {
        let connected = Some(true);
        let failed = Some(false);

        for (results, expected) in [
            (&[failed, failed][..], Some(Fault::ApiPort)),
            (&[failed, None, failed], Some(Fault::ApiPort)),
            (&[failed], Some(Fault::ApiPortSuspected)),
            (&[failed, None], Some(Fault::ApiPortSuspected)),
            (&[failed, connected], None),
            (&[failed, failed, connected], None),
            (&[None], None),
            (&[], None),
        ] {
            assert_eq!(fault_of(results), expected, "{results:?}");
        }
    }
}
