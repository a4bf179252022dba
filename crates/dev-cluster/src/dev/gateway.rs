//! The process that connects a sandbox to other networks (ADR 177). It receives the nodes' outbound packets on a TUN
//! device, and makes each connection again with an ordinary socket of the host.
//!
//! The host's firewall, VPN and resolver therefore treat the nodes like any local program, and the host forwards
//! nothing. The gateway carries TCP, UDP and ping over IPv4.

mod datagrams;
mod packet;
mod resolvers;
mod tcp;

use std::fs::{self, OpenOptions};
use std::io::{self, BufRead, BufReader, Read};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, UnixListener};
use tokio::time::{MissedTickBehavior, interval};
use tun_rs::{AsyncDevice, DeviceBuilder};

use self::datagrams::Flows;
use self::packet::{Content, Endpoints, Packet};
use self::resolvers::Resolvers;
use self::tcp::Connections;
use super::netns::{self, ip_in, namespace_path, nft_in};
use super::processes::{self, Process};
use super::{Sandbox, visibility};

/// The name of the TUN device in the switch's namespace.
pub(super) const LINK: &str = "outside";

/// The device's MTU, which is that of the nodes' links.
const MTU: usize = 1500;

/// How often the host's resolver configuration is read again. A VPN client can change it at any time.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// How long a running gateway may take to reload on a busy machine.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the path of the control socket. A connection makes the gateway reload, and is closed when it has.
fn socket_path(sandbox: &Sandbox) -> PathBuf {
    sandbox.run().join("gateway.sock")
}

/// Returns the gateway's process ID, if it is running. The ID is 0 if it runs in another PID namespace.
pub(crate) fn process(sandbox: &Sandbox) -> Option<i32> {
    visibility::listener(&socket_path(sandbox))
}

/// Starts the gateway unless it is running, and waits until it serves every node.
pub(super) fn ensure_running(sandbox: &Sandbox) -> Result<()> {
    if process(sandbox).is_none() {
        spawn(sandbox)?;
    }

    let reload = || {
        let mut control = UnixStream::connect(socket_path(sandbox))?;
        control.set_read_timeout(Some(RELOAD_TIMEOUT))?;

        let mut problems = String::new();
        control.read_to_string(&mut problems).map(|_| problems)
    };

    let problems = reload().context("the gateway does not respond: run `mesh dev stop` and try again")?;
    problems.lines().for_each(|problem| eprintln!("warning: {problem}"));
    Ok(())
}

fn spawn(sandbox: &Sandbox) -> Result<()> {
    let path = sandbox.persistent_dir().join("gateway.log");
    let log = OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(&path);
    let log = log.with_context(|| path.display().to_string())?;

    let mut command = Command::new("setsid");
    command.arg(std::env::current_exe()?).args(["dev", "gateway", &sandbox.name]).current_dir("/");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log);
    let mut child = command.spawn().context("cannot start the gateway")?;

    // The gateway prints a line once it listens. If it fails, the pipe is closed without one.
    let mut ready = String::new();
    BufReader::new(child.stdout.take().context("stdout is piped")?).read_line(&mut ready)?;
    if ready.is_empty() {
        child.wait()?;
        bail!("the gateway did not start: {}", fs::read_to_string(&path).unwrap_or_default().trim());
    }

    std::thread::spawn(move || child.wait());
    Ok(())
}

/// Kills the gateway. One in another PID namespace exits by itself when the sandbox's network is gone.
pub(super) fn stop(sandbox: &Sandbox) -> Result<()> {
    let find = || {
        let pid = process(sandbox).filter(|pid| *pid != 0);
        Ok(pid.into_iter().map(|pid| Process { pid, args: vec!["gateway".into()] }).collect())
    };
    processes::kill_until_gone(find).map(drop)
}

/// Serves the sandbox with this name until its network is gone. Prints one line when it listens.
pub(crate) async fn run(name: &str) -> Result<()> {
    let sandbox = Sandbox::open(name)?;
    let switch = namespace_path(&sandbox.switch());
    let identity = processes::namespace(&switch);

    // Each connection takes two descriptors, and the usual soft limit is 1,024.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;

    // The device comes first. Creating it fails if another gateway runs, whose control socket must stay.
    let mut outbound = Outbound::open(&sandbox)?;
    fs::create_dir_all(sandbox.run())?;
    host_fs::if_exists(fs::remove_file(socket_path(&sandbox)))?;
    let control = UnixListener::bind(socket_path(&sandbox))?;
    println!("ready");

    let mut resolvers = Resolvers::default();
    let mut reload = interval(RELOAD_INTERVAL);
    reload.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut buffer = [0; MTU];

    loop {
        let client = tokio::select! {
            length = outbound.device.recv(&mut buffer) => {
                outbound.relay(&buffer[..length?]);
                continue;
            }
            () = outbound.connections.advance() => continue,
            accepted = control.accept() => accepted.ok(),
            _ = reload.tick() => None,
        };

        // The open sockets would keep the namespaces of a deleted sandbox alive.
        let Some(sandbox) = Sandbox::read(name)?.filter(|_| processes::namespace(&switch) == identity) else {
            return Ok(());
        };

        let problems = resolvers.reconcile(&sandbox);
        if let Some((mut client, _)) = client {
            // A client that only wanted the process ID is already gone.
            let _ = client.write_all(problems.as_bytes()).await;
        }
    }
}

/// Relays the packets that the switch routes to other networks.
struct Outbound {
    device: Arc<AsyncDevice>,
    host: Ipv4Addr,
    connections: Connections,
    udp_flows: Flows<Endpoints>,
    /// Both ports of a ping's endpoints are its identifier.
    ping_flows: Flows<Endpoints>,
}

impl Outbound {
    /// Creates the device, and makes it the switch's default route.
    fn open(sandbox: &Sandbox) -> Result<Self> {
        let switch = sandbox.switch();
        let device = netns::within(&switch, || Ok(DeviceBuilder::new().name(LINK).build_sync()?));
        let device = Arc::new(AsyncDevice::new(device.context("failed to create a TUN device")?)?);

        let listener =
            netns::within(&switch, || Ok(tcp::listen(SocketAddrV4::new(sandbox.lan().router(), 0).into())?))?;
        nft_in(&switch, &rules(sandbox, listener.local_addr()?.port()))?;
        ip_in(&switch, &format!("link set {LINK} mtu {MTU} up\nroute replace default dev {LINK}\n"))?;

        Ok(Self {
            connections: Connections::new(device.clone(), TcpListener::from_std(listener)?),
            device,
            host: sandbox.lan().host(),
            udp_flows: Flows::default(),
            ping_flows: Flows::default(),
        })
    }

    fn relay(&mut self, bytes: &[u8]) {
        let Some(Packet { endpoints, content }) = Packet::parse(bytes) else { return };
        if !may_relay(endpoints, self.host) {
            return;
        }

        let device = self.device.clone();
        let quote = packet::quote(bytes);
        let result = match content {
            Content::Syn => self.connections.dial(endpoints, bytes),
            Content::Datagram(payload) => {
                let open = || datagrams::connect_udp(endpoints.destination.into());
                self.udp_flows.send(endpoints, payload, open, move |reply| match reply {
                    Ok(payload) => inject(&device, &packet::datagram(endpoints.reversed(), payload)),
                    Err(error) => inject(&device, &packet::unreachable(endpoints, &quote, &error)),
                })
            }
            Content::EchoRequest(message) => {
                let open = || datagrams::connect_icmp(*endpoints.destination.ip());
                self.ping_flows.send(endpoints, message, open, move |reply| {
                    // A raw socket receives whole packets, including the replies to other programs.
                    if let Some(Packet { endpoints: reply, content: Content::EchoReply(message) }) =
                        reply.ok().and_then(Packet::parse)
                        && reply.source == endpoints.destination
                    {
                        inject(&device, &packet::icmp(endpoints.reversed(), message));
                    }
                })
            }
            Content::EchoReply(_) => Ok(()),
        };

        if let Err(error) = result {
            reject(&self.device, endpoints, bytes, &error);
        }
    }
}

/// Returns whether a packet may leave. The host's loopback services stay private, and its own packets would loop.
fn may_relay(endpoints: Endpoints, host: Ipv4Addr) -> bool {
    let to = endpoints.destination.ip();
    let is_special = to.is_loopback() || to.is_unspecified() || to.is_multicast() || to.is_broadcast();
    !is_special && *endpoints.source.ip() != host
}

/// Sends a packet into the sandbox. It is dropped if the device's queue is full, as on any link.
fn inject(device: &AsyncDevice, packet: &[u8]) {
    let _ = device.try_send(packet);
}

/// Notifies the sender of a packet that its destination is unreachable.
fn reject(device: &AsyncDevice, endpoints: Endpoints, packet: &[u8], error: &io::Error) {
    inject(device, &packet::unreachable(endpoints, &packet::quote(packet), error));
}

/// Renders the switch's rules for [`Connections`]. A SYN passes conntrack only when it comes back from the device, and
/// then redirects its connection to the listener at `port`.
fn rules(sandbox: &Sandbox, port: u16) -> String {
    let router = sandbox.lan().router();
    let ranges = sandbox.lan().ranges(false, !sandbox.topology.is_empty());
    let inside = ranges.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");

    format!(
        "table ip gateway {{}}\n\
         delete table ip gateway\n\
         table ip gateway {{\n\
           chain outbound {{\n\
             type filter hook prerouting priority raw;\n\
             iifname != \"{LINK}\" ip daddr != {{ {inside} }} tcp flags & (syn | ack) == syn notrack\n\
           }}\n\
           chain returned {{\n\
             type nat hook prerouting priority dstnat;\n\
             iifname \"{LINK}\" meta l4proto tcp dnat to {router}:{port}\n\
           }}\n\
         }}\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relays_only_the_nodes_packets_to_other_machines() {
        for (source, destination, expected) in [
            ("10.89.1.11:1", "192.0.2.1:80", true),
            ("10.89.1.1:1", "192.0.2.1:80", false),
            ("10.89.1.11:1", "127.0.0.1:80", false),
            ("10.89.1.11:1", "0.0.0.0:80", false),
            ("10.89.1.11:1", "224.0.0.251:5353", false),
            ("10.89.1.11:1", "255.255.255.255:67", false),
        ] {
            let endpoints = Endpoints { source: source.parse().unwrap(), destination: destination.parse().unwrap() };
            assert_eq!(may_relay(endpoints, Ipv4Addr::new(10, 89, 1, 1)), expected, "{source} to {destination}");
        }
    }
}
