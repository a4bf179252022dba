//! Simulates machines as linked network namespaces, for tests that require root.

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::time::Duration;

use ipnet::IpNet;

use crate::netlink::{LOOPBACK, Netlink, Route, Target, Veth};
use crate::netns::{self, Namespace};

/// A local packet takes less than a millisecond, so after this long it is considered lost.
pub(crate) const PACKET_TIMEOUT: Duration = Duration::from_millis(1500);

/// Port of the servers in these tests.
const PORT: u16 = 7777;

/// A network namespace that acts as a machine or a pod.
pub(crate) struct Machine(Namespace);

impl Machine {
    /// Creates a machine that has only `lo`. Call it on the test's own thread.
    pub(crate) fn new() -> Self {
        assert!(nix::unistd::geteuid().is_root(), "this test needs root to create network namespaces");
        let namespace = netns::run_on_new_thread(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET)?;
            Netlink::open()?.set_up(LOOPBACK, None)?;
            Namespace::current()
        });
        Self(namespace.unwrap())
    }

    /// Opens the namespace mounted at `path`.
    pub(crate) fn mounted(path: &Path) -> Self {
        Self(Namespace::mounted(path).unwrap().unwrap())
    }

    /// Runs `job` in the namespace.
    pub(crate) fn run<T: Send>(&self, job: impl FnOnce() -> T + Send) -> T {
        self.attempt(|| Ok(job())).unwrap()
    }

    /// Runs a fallible `job` in the namespace.
    pub(crate) fn attempt<T: Send>(&self, job: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        netns::run_on_new_thread(|| {
            self.0.enter()?;
            job()
        })
    }

    /// Connects two machines with a veth pair and assigns these addresses.
    pub(crate) fn connect(&self, other: &Self, mtu: u32, here: &[&str], there: &[&str]) {
        let ends = Veth {
            local: ("up0", [2, 0, 0, 0, 0, 1]),
            peer: ("up0", [2, 0, 0, 0, 0, 2]),
            namespace: other.0.as_fd(),
            mtu,
        };
        self.run(|| Netlink::open().unwrap().add_veth(&ends).unwrap());
        self.address("up0", here, there);
        other.address("up0", there, here);
    }

    /// Assigns `own` to a link and routes `others` over it.
    fn address(&self, link: &str, own: &[&str], others: &[&str]) {
        self.run(|| {
            let mut netlink = Netlink::open().unwrap();
            let link = netlink.link(link).unwrap().unwrap();
            netlink.set_up(link, None).unwrap();
            own.iter().for_each(|address| netlink.add_address(link, parse(address)).unwrap());
            for address in others {
                let route = Route { target: Target::Link(link), ..Route::new(IpNet::from(parse(address))) };
                netlink.set_route(&route).unwrap();
            }
        });
    }

    /// Adds an address to a link of this machine.
    pub(crate) fn add_address(&self, link: &str, address: IpAddr) {
        self.run(|| {
            let mut netlink = Netlink::open().unwrap();
            let link = netlink.link(link).unwrap().unwrap();
            netlink.add_address(link, address).unwrap();
        });
    }

    /// Runs a shell script that must succeed, and returns its output.
    pub(crate) fn shell(&self, script: &str) -> String {
        let output = self.run(|| std::process::Command::new("sh").args(["-ec", script]).output().unwrap());
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Brings a link down or up.
    pub(crate) fn set_link(&self, link: &str, up: bool) {
        self.run(|| {
            let state = if up { "up" } else { "down" };
            let set = std::process::Command::new("ip").args(["link", "set", link, state]).status();
            assert!(set.unwrap().success());
        });
    }

    /// Sets a link's MTU.
    pub(crate) fn set_mtu(&self, link: &str, mtu: u32) {
        self.run(|| {
            let mut netlink = Netlink::open().unwrap();
            let link = netlink.link(link).unwrap().unwrap();
            netlink.set_up(link, Some(mtu)).unwrap();
        });
    }

    /// Makes the kernel split GSO batches before a link. A veth passes a batch whatever the size of its segments.
    pub(crate) fn disable_gso(&self, link: &str) {
        self.run(|| {
            let set = std::process::Command::new("ip").args(["link", "set", link, "gso_max_segs", "1"]).status();
            assert!(set.unwrap().success());
        });
    }

    /// Routes an address or CIDR over a link.
    pub(crate) fn route(&self, link: &str, to: &str) {
        let to = to.parse().unwrap_or_else(|_| IpNet::from(parse(to)));
        self.run(|| {
            let mut netlink = Netlink::open().unwrap();
            let link = netlink.link(link).unwrap().unwrap();
            netlink.set_route(&Route { target: Target::Link(link), ..Route::new(to) }).unwrap();
        });
    }

    /// Deletes the routes to a CIDR as a foreign network manager would, and waits until the same routes are back. Returns
    /// them as `ip route` prints them.
    pub(crate) fn flush_and_await_routes(&self, to: IpNet) -> String {
        let ip = |verb: &str| {
            let family = if to.addr().is_ipv4() { "-4" } else { "-6" };
            let output =
                self.run(|| std::process::Command::new("ip").args([family, "route", verb, &to.to_string()]).output());
            String::from_utf8(output.unwrap().stdout).unwrap()
        };

        let before = ip("show");
        let started = std::time::Instant::now();
        before.lines().for_each(|_| drop(ip("delete")));

        while ip("show") != before {
            assert!(started.elapsed() < Duration::from_secs(20), "these routes did not come back: {before}");
            // awaited: the routes, which the test reads through another program
            std::thread::sleep(Duration::from_millis(10));
        }
        before
    }

    /// Sends a datagram of `length` bytes. Returns the source address that the receiver saw, if it arrived.
    pub(crate) fn datagram(&self, from: Option<IpAddr>, to: &Self, address: IpAddr, length: usize) -> Option<IpAddr> {
        let server = to.run(|| UdpSocket::bind(SocketAddr::new(address, PORT)).unwrap());
        server.set_read_timeout(Some(PACKET_TIMEOUT)).unwrap();

        let client = from.unwrap_or_else(|| any(address));
        // Keep the socket open until the end, so that it receives any ICMP error.
        let client = self.run(|| UdpSocket::bind((client, 0)).unwrap());
        client.send_to(&vec![7; length], (address, PORT)).ok().filter(|sent| *sent == length)?;

        let mut buffer = vec![0; length + 1];
        let (received, from) = server.recv_from(&mut buffer).ok()?;
        (received == length && buffer[..length].iter().all(|byte| *byte == 7)).then(|| from.ip())
    }

    /// Sends `length` bytes over TCP and checks that all arrive. Returns the client address that the server saw.
    pub(crate) fn stream(&self, to: &Self, address: IpAddr, length: usize) -> io::Result<IpAddr> {
        self.stream_within(PACKET_TIMEOUT, to, address, length)
    }

    /// Like [`Machine::stream`], with a connect timeout. On a saturated path the SYN may be lost several times.
    pub(crate) fn stream_within(
        &self,
        open: Duration,
        to: &Self,
        address: IpAddr,
        length: usize,
    ) -> io::Result<IpAddr> {
        let listener = to.run(|| TcpListener::bind(SocketAddr::new(address, PORT)).unwrap());
        let server = std::thread::spawn(move || {
            let (mut stream, peer) = listener.accept()?;
            let received = io::copy(&mut (&mut stream).take(length as u64), &mut io::sink())?;
            stream.write_all(&received.to_le_bytes())?;
            Ok::<_, io::Error>(peer.ip())
        });

        let exchanged = self.attempt(|| {
            let mut stream = TcpStream::connect_timeout(&SocketAddr::new(address, PORT), open)?;
            stream.set_read_timeout(Some(Duration::from_secs(10)))?;
            stream.write_all(&vec![7; length])?;
            let mut received = [0; 8];
            stream.read_exact(&mut received)?;
            assert_eq!(u64::from_le_bytes(received), length as u64);
            Ok(())
        });

        if exchanged.is_err() {
            // Unblock the server's `accept`.
            let _ = to.attempt(|| TcpStream::connect_timeout(&SocketAddr::new(address, PORT), PACKET_TIMEOUT));
        }
        let peer = server.join().unwrap();
        exchanged.and(peer)
    }
}

fn any(like: IpAddr) -> IpAddr {
    match like {
        IpAddr::V4(_) => IpAddr::from([0; 4]),
        IpAddr::V6(_) => IpAddr::from([0; 16]),
    }
}

pub(crate) fn parse(address: &str) -> IpAddr {
    address.parse().unwrap()
}
