//! Runs `mesh dev` on a machine like a developer's: with systemd-resolved, Docker, Podman, a VPN with its own name
//! server, and first ufw, then firewalld.

use anyhow::{Result, ensure};

use super::guest::{Guest, eventually};

/// Connects the VPN, whose other end is the network namespace `office`. It routes all of 10.0.0.0/8, and only its name
/// server knows `office.test`.
const CONNECT_VPN: &str = "ip netns add office
    ip link add vpn0 type veth peer name eth0 netns office
    ip address add 192.0.2.1/24 dev vpn0
    ip link set vpn0 up
    ip route add 10.0.0.0/8 via 192.0.2.2
    printf '%s\\n' 'link set lo up' 'link set eth0 up' 'address add 192.0.2.2/24 dev eth0' \
        'address add 10.89.128.11/32 dev lo' | ip -netns office -batch -

    mkdir -p /root/www
    echo welcome > /root/www/index.html
    nsenter --net=/run/netns/office busybox httpd -h /root/www
    nsenter --net=/run/netns/office dnsmasq --no-resolv --local=/office.test/ --host-record=wiki.office.test,10.89.128.11
    resolvectl dns vpn0 192.0.2.2
    resolvectl domain vpn0 '~office.test'";

/// Prints the settings that a cluster must not change.
const SETTINGS: &str = "nft --stateless list ruleset; ip rule; cat /etc/resolv.conf
    grep . /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv4/conf/{all,eth0}/* /proc/sys/kernel/panic*";

/// Prints what a cluster adds only while it runs.
const LINKS: &str = "ip -4 -brief address; ip -4 route; ip netns";

const USE_CLUSTER: &str = "export KUBECONFIG=/var/lib/mesh-dev/dev/kubeconfig";

/// Serves the image's version on port 80 of the node.
const DEPLOY: &str = "kubectl create deployment app --image app:dev -- httpd -f -h /www
    kubectl patch deployment app -p '{\"spec\":{\"template\":{\"spec\":{\"terminationGracePeriodSeconds\":1}}}}'
    kubectl expose deployment app --type LoadBalancer --port 80";

/// The node's address. The VPN has the first choice.
const NODE: &str = "172.16.128.11";

pub(super) fn run(guest: &mut Guest) -> Result<()> {
    guest.run(CONNECT_VPN)?;
    guest.run("ufw --force enable")?;
    let settings = guest.run(SETTINGS)?;
    let links = guest.run(LINKS)?;

    guest.run("mesh dev up --nodes 1")?;
    ensure_unchanged(guest, SETTINGS, &settings)?;

    build_and_load(guest, "docker")?;
    guest.run(&format!("{USE_CLUSTER}; {DEPLOY}"))?;
    ensure_serving(guest, "docker")?;

    build_and_load(guest, "podman")?;
    guest.run(&format!("{USE_CLUSTER}; kubectl rollout restart deployment/app"))?;
    ensure_serving(guest, "podman")?;
    guest.run(&format!("{USE_CLUSTER}; curl -fksS -o /dev/null \"$(mesh ui 2> /dev/null)\""))?;

    guest.run("mesh dev stop")?;
    ensure_unchanged(guest, LINKS, &links)?;
    guest.run("mesh dev up")?;
    ensure_serving(guest, "podman")?;

    // The cluster is running at the shutdown. Afterwards Docker is not, so the machine forwards no packets.
    guest.run("ufw disable")?;
    guest.reboot()?;
    guest.run("systemctl is-system-running --wait || true; systemctl start firewalld")?;
    guest.run(CONNECT_VPN)?;
    let settings = guest.run(SETTINGS)?;

    guest.run("mesh dev up; test $(mesh dev status -o json | jq '.nodes | length') = 1")?;
    ensure_unchanged(guest, SETTINGS, &settings)?;
    guest.run("firewall-cmd --reload")?;
    ensure_serving(guest, "podman")?;

    guest.run("mesh dev down").map(drop)
}

fn ensure_unchanged(guest: &Guest, script: &str, before: &str) -> Result<()> {
    let now = guest.run(script)?;
    ensure!(now == before, "the machine had:\n{before}\nand now has:\n{now}");
    Ok(())
}

/// Builds `app:dev` with an engine, whose name becomes the page that it serves.
fn build_and_load(guest: &Guest, engine: &str) -> Result<()> {
    let script = format!(
        "{USE_CLUSTER}
        mkdir -p /root/app/files/bin /root/app/files/www; cd /root/app
        cp /usr/bin/busybox files/bin/
        for applet in httpd timeout wget; do ln -sf busybox files/bin/$applet; done
        echo {engine} > files/www/index.html
        printf 'FROM scratch\\nCOPY files /\\n' > Dockerfile
        {engine} build --tag app:dev .
        mesh image load app:dev --from {engine}"
    );
    guest.run(&script).map(drop)
}

/// Checks that the host gets this page from the application, and that the pod reaches the office by its name.
fn ensure_serving(guest: &Guest, page: &str) -> Result<()> {
    eventually("the application", || guest.run(&format!("curl -fsS -m 5 http://{NODE}/ | grep {page}")))?;

    let fetch = "kubectl exec deployment/app -- timeout 20 wget -qO- http://wiki.office.test";
    eventually("the office", || guest.run(&format!("{USE_CLUSTER}; {fetch} | grep welcome"))).map(drop)
}
