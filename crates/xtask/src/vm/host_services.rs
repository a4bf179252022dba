//! Scenarios with the machine's other services: its resolver, network managers, firewall and NFS server.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::guest::{ADDRESS, eventually};
use super::node::{BUSYBOX, Node, SERVE, container, pod, with_volume};

/// A command that needs cluster DNS, a Service and the pod's route.
pub(super) const REACH_API: &str = "curl -ksS -m 20 -o /dev/null https://kubernetes.default.svc.cluster.local./livez";

/// A new pod gets the resolver configuration that the machine has now.
pub(super) fn resolv_conf(node: &mut Node) -> Result<()> {
    node.guest.run("resolvectl domain eth0 changed.example")?;
    eventually("systemd-resolved", || node.guest.run("grep changed.example /run/systemd/resolve/resolv.conf"))?;

    let outputs = node.run(pod("resolver", &[container("c", "cat /etc/resolv.conf")]));
    node.guest.run("resolvectl domain eth0 ''")?;

    let outputs = outputs?;
    ensure!(outputs[0].contains("changed.example"), "{outputs:?}");
    Ok(())
}

/// systemd-networkd leaves the guard routes alone, and deleted ones come back.
pub(super) fn networkd(node: &mut Node) -> Result<()> {
    let guards = || node.guest.run("ip route show type unreachable | grep .");
    let before = eventually("the guard route", guards)?;

    let changes = node.guest.run(
        "ip monitor route > /run/changes & monitor=$!
        systemctl restart systemd-networkd
        /usr/lib/systemd/systemd-networkd-wait-online -i eth0
        kill $monitor; cat /run/changes",
    )?;
    ensure!(!changes.contains("Deleted unreachable") && guards()? == before, "{changes}");

    node.guest.run(&format!("ip route delete {before}"))?;
    eventually("the deleted route", guards).map(drop)
}

/// Running and new pods keep their network when NetworkManager takes over the machine and restarts.
pub(super) fn network_manager(node: &mut Node) -> Result<()> {
    node.start(&pod("before", &[container("c", SERVE)]))?;

    node.guest.run(&format!(
        "systemctl stop systemd-networkd.socket systemd-networkd
        systemctl start NetworkManager
        nmcli connection add type ethernet con-name wired ifname eth0 ip4 {ADDRESS}/24 gw4 10.0.2.2 ipv6.method ignore
        nmcli connection up wired
        systemctl restart NetworkManager
        nm-online --wait-for-startup"
    ))?;

    let checked = node
        .run(pod("after", &[container("c", REACH_API)]))
        .and_then(|_| node.kubectl(&format!("exec before -- {REACH_API}")))
        .and_then(|_| node.guest.run("ip route show type unreachable | grep ."));

    node.guest.run("systemctl stop NetworkManager; systemctl start systemd-networkd")?;
    checked.map(drop)
}

/// With firewalld, the commands that `mesh check` suggests open everything that pods and an Ingress need, and no
/// NodePort that the administrator has not opened.
pub(super) fn firewalld(node: &mut Node) -> Result<()> {
    node.guest.run("systemctl start firewalld")?;
    let checked = follow_firewall_advice(node);
    node.guest.run("systemctl stop firewalld")?;
    checked
}

fn follow_firewall_advice(node: &Node) -> Result<()> {
    let apply_fix = |port: &str| {
        let fix = eventually(&format!("`mesh check` to report port {port}"), || {
            let report = node.guest.run("mesh check 2>&1 || true")?;
            let fix = report
                .lines()
                .filter(|line| line.contains(port))
                .find_map(|line| Some(&line[line.find("firewall-cmd")?..]));
            fix.map(str::to_owned).with_context(|| report.clone())
        })?;
        node.guest.run(&fix)
    };

    apply_fix("=6443/tcp")?;

    let backend = json!({ "service": { "name": "none", "port": { "number": 80 } } });
    node.create(&json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": { "name": "web" },
        "spec": { "defaultBackend": backend },
    }))?;
    apply_fix("=80/tcp")?;
    node.guest.run("mesh check 2>&1 | grep 'firewalld allows'")?;

    eventually("a response from port 80", || {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, node.guest.http_port))?;
        stream.set_read_timeout(Some(Duration::from_secs(20)))?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: web.example\r\n\r\n")?;

        let mut start = [0; 5];
        stream.read_exact(&mut start)?;
        ensure!(&start == b"HTTP/", "the response is not HTTP");
        Ok(())
    })?;

    node.run(pod("client", &[container("c", REACH_API)]))?;

    serve_node_ports(node)?;
    node.guest.run("firewall-cmd --permanent --add-port=30080/tcp; firewall-cmd --reload")?;
    apply_fix("--ctorigdstport 30080")?;

    let request = |port: u16| node.guest.run(&format!("ip netns exec outside curl -sS -m 10 http://192.0.2.1:{port}/"));
    eventually("a response from the opened NodePort", || request(30080))?;
    ensure!(request(30081).is_err(), "a NodePort that was never opened responds");

    node.guest.run("ip netns delete outside")?;
    node.kubectl("delete ingress/web service/web").map(drop)
}

/// Serves one port of a pod on the NodePorts 30080 and 30081, and connects the network namespace `outside` to the node.
fn serve_node_ports(node: &Node) -> Result<()> {
    let server = json!({ "name": "c", "image": BUSYBOX, "command": ["httpd", "-f", "-p", "8080"] });
    let mut server = pod("web", &[server]);
    server["metadata"]["labels"] = json!({ "app": "web" });
    node.start(&server)?;

    let port = |port: u16| json!({ "name": format!("p{port}"), "port": port, "nodePort": port, "targetPort": 8080 });
    node.create(&json!({
        "apiVersion": "v1", "kind": "Service", "metadata": { "name": "web" },
        "spec": { "type": "NodePort", "selector": { "app": "web" }, "ports": [port(30080), port(30081)] },
    }))?;

    let connect = "ip netns add outside
        ip link add outside type veth peer name eth0 netns outside
        ip address add 192.0.2.1/30 dev outside
        ip link set outside up
        ip -n outside address add 192.0.2.2/30 dev eth0
        ip -n outside link set eth0 up";
    node.guest.run(connect).map(drop)
}

/// A pod writes to an NFS volume, which is unmounted afterwards.
pub(super) fn nfs(node: &mut Node) -> Result<()> {
    node.guest.run(&format!(
        "mkdir -p /srv/nfs
        echo '/srv/nfs {ADDRESS}(rw,no_root_squash,no_subtree_check)' > /etc/exports
        systemctl start nfs-server"
    ))?;

    let volume = json!({ "nfs": { "server": ADDRESS, "path": "/srv/nfs" } });
    node.run(with_volume(pod("nfs", &[container("c", "echo written > /data/file")]), volume))?;

    node.delete_pods()?;
    node.guest
        .run("grep written /srv/nfs/file; test -z \"$(findmnt -t nfs,nfs4)\"; systemctl stop nfs-server")
        .map(drop)
}
