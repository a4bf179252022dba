//! Simulates a site with paused time, and counts the downloads from the registry.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::{FutureExt, stream};
use net_cluster::{Channel, DialError, Method, Protocol, Role};
use parking_lot::Mutex;

use super::*;

const LAYER: &[u8] = &[7; 100];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Behavior {
    Honest,
    /// Runs a release that knows none of the calls.
    Old,
    /// Accepts calls and never responds.
    Frozen,
    /// Claims to have the layer, and sends other bytes.
    Lying,
    /// Claims to have the layer, and sends without end.
    Flooding,
    /// Claims to have the layer, and sends a byte each second.
    Slow,
    /// Acknowledges claims and never assigns a source.
    Withholding,
}

#[derive(Default)]
struct World {
    members: BTreeMap<NodeId, (Behavior, &'static Tracker)>,
    holders: Mutex<BTreeSet<NodeId>>,
    pulls: AtomicU64,
}

struct Caller(Arc<World>, NodeId);

impl Dial for Caller {
    fn open(&self, to: NodeId, protocol: Protocol, method: Method) -> BoxFuture<'_, Result<Channel, DialError>> {
        let (behavior, _) = self.0.members[&to];
        let caller = net_cluster::Caller::Member(self.1, Role::Worker);
        let call = self.0.handlers(to).authorize(caller, protocol, method.number()).unwrap();

        let (ours, theirs) = Channel::pair(1 << 10);
        tokio::spawn(async move {
            match behavior {
                Behavior::Old => {}
                Behavior::Frozen => future::pending().await,
                _ => call.serve(theirs).await,
            }
        });
        future::ready(Ok(ours)).boxed()
    }
}

/// Streams the layer in ten frames.
fn frames(interval: Duration) -> BlobStream {
    // awaited: time is paused, and this delay simulates a slow sender.
    stream::iter(LAYER.chunks(10)).then(move |chunk| sleep(interval).map(|()| Ok(Bytes::from_static(chunk)))).boxed()
}

impl World {
    /// Creates `honest` members followed by `others`.
    #[expect(clippy::disallowed_methods, reason = "a test")]
    fn new(honest: usize, others: &[Behavior]) -> Arc<Self> {
        let behaviors = std::iter::repeat_n(Behavior::Honest, honest).chain(others.iter().copied());
        let members = (0..).map(NodeId).zip(behaviors.map(|behavior| (behavior, &*Box::leak(Box::default()))));
        Arc::new(Self { members: members.collect(), ..Self::default() })
    }

    fn handlers(self: &Arc<Self>, member: NodeId) -> Handlers {
        let (behavior, tracker) = self.members[&member];
        let handlers = Handlers::default();

        if behavior == Behavior::Withholding {
            handlers.stream(CLAIM_LAYER, (), |(), _, sender, receiver| async move {
                let _open = (sender.send(&()).await?, receiver);
                future::pending().await
            });
        } else {
            tracker.register(&handlers);
        }

        handlers.unary(FIND_LAYER, self.clone(), move |world, _, _| future::ok(world.layer(member).is_some()));
        handlers.stream(READ_LAYER, self.clone(), move |world, _, mut sender, mut receiver| async move {
            receiver.receive().await?;
            let Some(mut layer) = world.layer(member) else { return Ok(()) };
            while let Some(frame) = layer.next().await {
                sender.send(&frame?).await?;
            }
            Ok(())
        });
        handlers
    }

    fn layer(&self, member: NodeId) -> Option<BlobStream> {
        let (behavior, _) = self.members[&member];
        let byte = || Ok(Bytes::from_static(b"x"));
        match behavior {
            Behavior::Lying => Some(stream::repeat_with(byte).take(LAYER.len()).boxed()),
            Behavior::Flooding => Some(stream::repeat_with(byte).boxed()),
            Behavior::Slow => {
                // awaited: time is paused, and this delay simulates a slow sender.
                Some(stream::repeat(()).then(move |()| sleep(Duration::from_secs(1)).map(move |()| byte())).boxed())
            }
            _ => self.holders.lock().contains(&member).then(|| frames(Duration::from_millis(10))),
        }
    }

    /// Fetches the layer on one member. Its download from the registry sends a frame each `interval`.
    async fn fetch(self: &Arc<Self>, own: u64, interval: Duration) {
        let own = NodeId(own);
        let digest = Digest::of(LAYER);
        let origin = async move {
            self.pulls.fetch_add(1, Ordering::Relaxed);
            Ok(frames(interval))
        };
        let store = move |blob: BlobStream| {
            let storing = async move {
                let frames: Vec<Bytes> = blob.try_collect().await.unwrap_or_default();
                if frames.concat() != LAYER {
                    return Err(PullError::Unusable { reference: String::new(), reason: "wrong digest".into() });
                }
                self.holders.lock().insert(own);
                Ok(())
            };
            storing.boxed()
        };
        let size = LAYER.len() as u64;
        let layer = MissingLayer { digest: digest.as_str(), size, origin: origin.boxed(), store: Box::new(store) };
        let peers = self.members.keys().copied().filter(|peer| *peer != own).collect();
        let site = Site { local_id: own, peers, dial: &Caller(self.clone(), own), tracker: self.members[&own].1 };
        site.fetch(layer).await.unwrap();
        assert!(self.holders.lock().contains(&own));
    }

    /// Fetches the layer on these members at once, and returns the total downloads from the registry.
    async fn roll_out(self: &Arc<Self>, members: std::ops::Range<u64>) -> u64 {
        // A download takes longer than the tracker's progress timeout.
        future::join_all(members.map(|own| self.fetch(own, Duration::from_secs(2)))).await;
        self.pulls.load(Ordering::Relaxed)
    }
}

#[tokio::test(start_paused = true)]
async fn simultaneous_pulls_download_once() {
    for size in [1, 2, 3, 100] {
        assert_eq!(World::new(size, &[]).roll_out(0..size as u64).await, 1, "{size} members");
    }
}

#[tokio::test(start_paused = true)]
async fn finds_a_holder_that_the_tracker_does_not_know() {
    let world = World::new(5, &[]);
    world.holders.lock().insert(NodeId(4));
    assert_eq!(world.roll_out(0..4).await, 0);
}

#[tokio::test(start_paused = true)]
async fn downloads_once_more_after_the_holders_removed_the_layer() {
    let world = World::new(8, &[]);
    world.roll_out(0..2).await;
    world.holders.lock().clear();
    assert_eq!(world.roll_out(2..8).await, 2);
}

#[tokio::test(start_paused = true)]
async fn members_that_do_not_respond_are_skipped() {
    assert_eq!(World::new(3, &[Behavior::Old; 7]).roll_out(0..3).await, 1);
    assert_eq!(World::new(3, &[Behavior::Frozen; 2]).roll_out(0..3).await, 1);
}

#[tokio::test(start_paused = true)]
async fn bad_peers_cause_a_bounded_delay_and_a_download() {
    use Behavior::{Flooding, Frozen, Lying, Slow, Withholding};
    for behavior in [Frozen, Lying, Flooding, Slow, Withholding] {
        let world = World::new(1, &[behavior; 20]);
        let pulls = timeout(Duration::from_secs(60), world.roll_out(0..1)).await;
        assert_eq!(pulls, Ok(1), "{behavior:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_member_takes_over_a_stalled_or_cancelled_download() {
    for cancelled_after in [2, 1000] {
        let world = World::new(5, &[]);
        let first = timeout(Duration::from_secs(cancelled_after), world.fetch(0, Duration::from_secs(3600)));
        // awaited: time is paused, and this delay simulates a later start.
        let others = sleep(Duration::from_secs(1))
            .then(|()| future::join_all((1..5).map(|own| world.fetch(own, Duration::from_millis(100)))));
        let (first, _) = tokio::join!(first, others);
        assert!(first.is_err());
        assert_eq!(world.pulls.load(Ordering::Relaxed), 2);
    }
}
