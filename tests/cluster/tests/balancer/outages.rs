//! Tests that long-lived connections survive a short drop of any node and are reset after a death, and that a survivor
//! serves the pool addresses.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use cluster::{Kubectl, Sandbox, eventually, step};
use nix::sched::{CloneFlags, setns};

use super::{READY_LIMIT, addresses, holder, ip};

const FEED: &str = include_str!("feed.yaml");
const SERVER: &str = "node-2";
const DROP: Duration = Duration::from_secs(8);
const RESET_LIMIT: Duration = Duration::from_secs(30);

/// A recovered node's endpoints stay withdrawn for up to a minute.
const REPAIR_LIMIT: Duration = Duration::from_secs(90);

const STREAM: &str = "GET / HTTP/1.1\r\nHost: feed.test\r\n\r\n";
const SOCKET: &str = "GET /socket HTTP/1.1\r\nHost: feed.test\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n";

/// A connection to the feed.
struct Subscriber {
    address: SocketAddr,
    stream: TcpStream,
}

impl Subscriber {
    fn open(ip: IpAddr, port: u16, request: &str) -> Result<Self> {
        let address = SocketAddr::new(ip, port);

        eventually(&format!("{address} serves"), READY_LIMIT, || {
            let mut stream = TcpStream::connect_timeout(&address, Duration::from_millis(500))?;
            stream.set_read_timeout(Some(RESET_LIMIT))?;
            stream.write_all(request.as_bytes())?;

            let mut status = [0; 12];
            stream.read_exact(&mut status)?;
            ensure!(status.ends_with(b"200") || status.ends_with(b"101"), "{}", status.escape_ascii());
            Ok(Self { address, stream })
        })
    }

    /// Discards the updates so far.
    fn skip(&mut self) -> Result<()> {
        self.stream.set_nonblocking(true)?;
        let end = self.read_to_end();
        ensure!(end == Some(ErrorKind::WouldBlock), "the connection to {} ended: {end:?}", self.address);

        Ok(self.stream.set_nonblocking(false)?)
    }

    /// Returns `None` if the connection was closed normally.
    fn read_to_end(&mut self) -> Option<ErrorKind> {
        io::copy(&mut self.stream, &mut io::sink()).err().map(|error| error.kind())
    }
}

fn open_all(ips: &[IpAddr], port: u16) -> Result<Vec<Subscriber>> {
    ips.iter().map(|ip| Subscriber::open(*ip, port, STREAM)).collect()
}

/// Waits for several further updates, because a reset would follow the acknowledgement of the first.
fn expect_updates(subscribers: &mut [Subscriber]) -> Result<()> {
    for _ in 0..3 {
        subscribers.iter_mut().try_for_each(Subscriber::skip)?;
        for Subscriber { address, stream } in &mut *subscribers {
            stream.read_exact(&mut [0]).with_context(|| format!("no update from {address}"))?;
        }
    }
    Ok(())
}

struct Scenario {
    sandbox: Sandbox,
    kubectl: Kubectl,
    /// The addresses of node-1, and those of the Service `feed`. IPv4 comes first.
    node_ips: [IpAddr; 2],
    pool_ips: Vec<IpAddr>,
    /// The holders of those addresses before any fault. For some seconds after one, a node is still ejected.
    usual_holders: Vec<String>,
}

impl Scenario {
    fn start() -> Result<Self> {
        let sandbox = Sandbox::dual_stack("outages", 3)?;
        let kubectl = sandbox.newest("node-1");
        let node_ip = sandbox.address("node-1")?;
        let subnet: u8 = node_ip.split('.').nth(2).context("invalid address")?.parse()?;
        let node_ips = [node_ip.parse()?, format!("fd00:10:89:{subnet:x}::b").parse()?];

        let pools = format!("pools=10.89.{subnet}.240-10.89.{subnet}.241,fd00:10:89:{subnet:x}::240");
        kubectl.prints(
            &format!("create configmap -n kube-system mesh-load-balancer --from-literal={pools}"),
            "",
            &[],
        )?;
        kubectl.prints("create namespace a", "", &[])?;
        kubectl.prints("apply -n a -f -", FEED, &[])?;

        let pool_ips = addresses(&kubectl, "feed")?;
        ensure!(pool_ips.len() == 2, "{pool_ips:?}");

        let scenario = Self { sandbox, kubectl, node_ips, pool_ips, usual_holders: Vec::new() };
        Ok(Self { usual_holders: scenario.holders()?, ..scenario })
    }

    /// Connects through the cluster IPs from node-1, and through its NodePort from outside.
    fn through_service(&self) -> Result<Vec<Subscriber>> {
        let listed = self.kubectl.prints("get -n a service feed -o jsonpath={.spec.clusterIPs}", "", &[])?;
        let cluster_ips: Vec<IpAddr> = serde_json::from_str(&listed)?;
        let namespace = File::open(format!("/run/netns/{}", self.sandbox.namespace("node-1")))?;
        let on_node = std::thread::spawn(move || {
            setns(namespace, CloneFlags::CLONE_NEWNET)?;
            open_all(&cluster_ips, 80)
        });

        let mut subscribers = on_node.join().map_err(|_| anyhow!("the client panicked"))??;
        subscribers.extend(open_all(&self.node_ips, 30080)?);
        Ok(subscribers)
    }

    fn through_ingress(&self) -> Result<Vec<Subscriber>> {
        [STREAM, SOCKET].into_iter().map(|request| Subscriber::open(self.node_ips[0], 80, request)).collect()
    }

    fn holders(&self) -> Result<Vec<String>> {
        let resolve = |address: &IpAddr| {
            eventually("the address is resolved", READY_LIMIT, || {
                // An idle client's cache entry expires, and only a packet renews it.
                UdpSocket::bind("[::]:0")?.send_to(&[], (*address, 9))?;
                holder(&self.sandbox, *address)
            })
        };
        self.pool_ips.iter().map(resolve).collect()
    }

    /// Waits until the client's cache names these nodes, without flushing it.
    fn expect_holders(&self, expected: &[String]) -> Result<()> {
        eventually("the addresses have their holders", REPAIR_LIMIT, || {
            let holders = self.holders()?;
            ensure!(holders == expected, "{holders:?} instead of {expected:?}");
            Ok(())
        })
    }

    fn set_link(&self, node: &str, state: &str) -> Result<()> {
        ip(&format!("-n mesh-{} link set {node} {state}", self.sandbox.name)).map(drop)
    }

    fn survive_drop(&self, node: &str) -> Result<()> {
        let mut subscribers = open_all(&self.pool_ips, 80)?;
        let holders = self.holders()?;
        subscribers.extend(open_all(&addresses(&self.kubectl, "local")?, 80)?);
        subscribers.extend(self.through_service()?);
        subscribers.extend(self.through_ingress()?);
        let watch = self.sandbox.newest(node).follow("get --raw /api/v1/namespaces?watch=true")?;
        watch.wait_for_line("kube-system")?;

        self.set_link(node, "down")?;
        let dropped = Instant::now();

        // Retransmissions reach the node that takes over, and so do new connections.
        for subscriber in &mut subscribers[..self.pool_ips.len()] {
            subscriber.stream.write_all(b"ping")?;
        }
        if node != SERVER {
            subscribers.extend(open_all(&self.pool_ips, 80)?);
            println!("    {holders:?} -> {:?} within {:.1?}", self.holders()?, dropped.elapsed());
        }

        // awaited: the end of the fault
        std::thread::sleep(DROP.saturating_sub(dropped.elapsed()));
        self.set_link(node, "up")?;

        self.expect_holders(&self.usual_holders)?;
        expect_updates(&mut subscribers)?;
        self.kubectl.becomes(&format!("label namespace a --overwrite after={node}"), &["labeled"], READY_LIMIT)?;
        watch.wait_for_line(&format!(r#""after":"{node}""#)).map(drop)
    }

    /// Lets `fault` leave the server's node alone, which must then serve the addresses until `repair`.
    fn serve_alone(&self, fault: impl Fn(&str) -> Result<()>, repair: impl Fn(&str) -> Result<()>) -> Result<()> {
        let others = ["node-1", "node-3"];

        others.into_iter().try_for_each(fault)?;
        self.expect_holders(&[SERVER; 2].map(String::from))?;
        let mut subscribers = open_all(&self.pool_ips, 80)?;
        expect_updates(&mut subscribers)?;

        others.into_iter().try_for_each(repair)?;
        self.expect_holders(&self.usual_holders)
    }

    fn reset_after_death(&self) -> Result<()> {
        // Only the node that accepted a connection can reset it.
        let exclusion = "node.kubernetes.io/exclude-from-external-load-balancers";
        self.kubectl.becomes(&format!("label node node-2 node-3 --overwrite {exclusion}="), &[], READY_LIMIT)?;
        self.expect_holders(&["node-1"; 2].map(String::from))?;

        let mut translated = self.through_service()?;
        translated.extend(open_all(&self.pool_ips, 80)?);
        let proxied = self.through_ingress()?;

        self.set_link(SERVER, "down")?;
        let died = Instant::now();
        self.sandbox.dev(&format!("kill {SERVER}"))?;

        for mut subscriber in translated {
            let end = subscriber.read_to_end();
            ensure!(end == Some(ErrorKind::ConnectionReset), "{}: {end:?}", subscriber.address);
        }
        for mut subscriber in proxied {
            ensure!(subscriber.read_to_end() != Some(ErrorKind::WouldBlock), "the ingress keeps a connection open");
        }

        println!("    all clients knew after {:.1?}", died.elapsed());
        ensure!(died.elapsed() < RESET_LIMIT, "the resets came too late");
        Ok(())
    }
}

#[test]
fn connections_and_addresses_outlast_failures() {
    let scenario = step("a feed runs behind every kind of frontend", Scenario::start);
    let sandbox = &scenario.sandbox;

    // One of the three leads when its turn comes, and one holds each address.
    for node in sandbox.names() {
        step(&format!("a drop of {node} costs no connection"), || scenario.survive_drop(&node));
    }

    step("a survivor without a quorum serves the addresses", || {
        scenario.serve_alone(|node| scenario.set_link(node, "down"), |node| scenario.set_link(node, "up"))
    });

    step("in a partition on one LAN, the side with the endpoint holds the addresses", || {
        let partition = |node: &str| sandbox.chaos(&format!("partition {node} --from {SERVER}")).map(drop);
        scenario.serve_alone(partition, |_| sandbox.chaos("heal").map(drop))
    });

    step("clients that only listen are reset after a death", || scenario.reset_after_death());
}
