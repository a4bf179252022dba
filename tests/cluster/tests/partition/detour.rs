//! Tests that two nodes that lose each other on a LAN talk through a third.

use serde_json::Value;

use super::*;

/// The NodePort of the pod that echoes its input.
const ECHO_PORT: u16 = 30114;

const ECHO: &str = include_str!("echo.yaml");

/// The manual's limit for finding a detour.
const DETOUR_LIMIT: Duration = Duration::from_secs(15);

#[test]
fn broken_pair_talks_through_a_third_node() {
    let sandbox = Sandbox::start("detour", 4).unwrap();
    let leader = sandbox.leader("node-1").unwrap();
    let far = "node-4";
    let [useless, relay] = &others(&sandbox, &leader)[..2] else { unreachable!() };

    let kubectl = sandbox.newest(&leader);
    eventually("the pod is created", LIMIT, || kubectl.prints("apply -f -", ECHO, &["pod/echo"])).unwrap();

    let address = SocketAddr::new(sandbox.access(&leader).unwrap().server.ip(), ECHO_PORT);
    let connect = || {
        let stream = TcpStream::connect_timeout(&address, Duration::from_secs(3))?;
        stream.set_read_timeout(Some(DETOUR_LIMIT))?;
        echoes(&stream)?;
        Ok(stream)
    };
    let stream = eventually("the pod responds", LIMIT * 3, connect).unwrap();

    step("a node loses two of the three others: its connection and its API keep working", || {
        sandbox.cut(far, &[leader.clone(), useless.clone()], Direction::Both)?;
        let cut_at = Instant::now();
        echoes(&stream)?;
        println!("    next response after {:.2?}", cut_at.elapsed());

        eventually("a write", DETOUR_LIMIT, || sandbox.newest(far).prints("label pod echo cut=1", "", &["labeled"]))?;
        relays_become(&sandbox, &leader, far, [Some(relay), Some(relay)])
    });
    step("status warns, and the node stays Ready", || {
        let warning = format!("pod traffic between {leader} and {far} is relayed");
        eventually("the warning", LIMIT, || sandbox.on(relay, "status").run()?.prints(&[&warning]))?;
        kubectl.prints("get nodes", "", &["!NotReady"])?;
        echoes(&stream)
    });
    step("after the repair, both paths are direct and the warning ends", || {
        sandbox.heal()?;
        relays_become(&sandbox, &leader, far, [None, None])?;
        eventually("no warning", LIMIT, || sandbox.on(relay, "status").run()?.prints(&["!is relayed"]))?;
        echoes(&stream)
    });
    step("one port fails in one direction: only its traffic is relayed", || {
        for node in [&leader, useless] {
            sandbox.drop_inbound(far, &format!("ip saddr {} udp dport 7444", sandbox.address(node)?))?;
        }

        echoes(&stream)?;
        relays_become(&sandbox, &leader, far, [None, Some(relay)])
    });
}

/// Exchanges several full-size packets.
fn echoes(mut stream: &TcpStream) -> Result<()> {
    let mut bytes = [7; 10_000];
    stream.write_all(&bytes)?;
    Ok(stream.read_exact(&mut bytes)?)
}

/// Waits until the network map shows these relays for control traffic and for pod traffic.
fn relays_become(sandbox: &Sandbox, from: &str, to: &str, expected: [Option<&String>; 2]) -> Result<()> {
    eventually("the map shows the paths", LIMIT, || {
        let map: Value = serde_json::from_str(&sandbox.newest(from).prints("get --raw /mesh/v1/network", "", &[])?)?;
        let paths = map["paths"].as_array().context("no list of paths")?;

        for (traffic, relay) in ["control", "pods"].into_iter().zip(expected) {
            let path = paths.iter().find(|path| path["from"] == from && path["to"] == to && path["traffic"] == traffic);
            ensure!(path.and_then(|path| path["relay"].as_str()) == relay.map(String::as_str), "{traffic}: {path:?}");
        }
        Ok(())
    })
}
