//! Runs `mesh dev` on a machine like a developer's laptop, with a stub resolver, a VPN and a strict firewall.
//!
//! The machine is a shell in its own network, mount and PID namespaces. Ending the shell is a power failure.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{BUSYBOX, Session, clients, eventually, mesh, step};
use tempfile::TempDir;
use testkit::image::Image;

/// How long a command may take on a busy machine.
const LIMIT: Duration = Duration::from_secs(150);

/// Sets up the machine. The network namespace `office` is the other end of its VPN.
const BOOT: &str = r#"(set -e
    mount -t tmpfs tmpfs /run
    mkdir -p state www /var/lib/mesh-dev
    mount --bind state /var/lib/mesh-dev

    ip netns add office
    ip link add vpn0 type veth peer name eth0 netns office
    ip address add 192.0.2.1/24 dev vpn0
    ip link set vpn0 up
    ip route add 10.0.0.0/8 via 192.0.2.2
    printf '%s\n' 'link set lo up' 'link set eth0 up' 'address add 192.0.2.2/24 dev eth0' \
        'address add 10.89.128.11/32 dev lo' | ip -netns office -batch -

    echo 0 > /proc/sys/net/ipv4/ip_forward
    nft 'table inet firewall {
        chain input { type filter hook input priority 0; policy drop; iif lo accept; ct state established,related accept; }
        chain forward { type filter hook forward priority 0; policy drop; }
    }'

    echo 'nameserver 127.0.0.53' > resolv.conf
    mount --bind resolv.conf /etc/resolv.conf
    echo welcome > www/index.html
    [ -e www/large ] || head -c 20000000 /dev/urandom > www/large

    exec > /dev/null 2>&1
    python3 name_server.py 127.0.0.53 &
    python3 name_server.py 127.0.1.1 &
    busybox httpd -h www -p 127.0.0.53:53
    nsenter --net=/run/netns/office python3 name_server.py 192.0.2.2 &
    nsenter --net=/run/netns/office busybox httpd -h www
)"#;

/// Prints the settings that a running cluster must not change.
const SETTINGS: &str = "nft list ruleset; ip rule; ss -Hltun | sort; cat /etc/resolv.conf
    grep . /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv4/conf/all/* /proc/sys/net/ipv4/conf/vpn0/*";

/// Prints what a cluster adds only while it runs.
const LINKS: &str = "ip -4 -brief address; ip -4 route; ip netns; pgrep -a 'mesh|containerd' || true";

/// Prints what makes the cluster the same one.
const IDENTITY: &str = "kubectl get nodes,pods --no-headers -o custom-columns=:.metadata.uid,:.status.addresses";

const ON_NODE: &str = "nsenter --net=/run/netns/mesh-t-laptop-node-2";

struct Laptop {
    shell: Session,
}

impl Laptop {
    fn boot(home: &Path) -> Result<Self> {
        let variables = [("KUBECONFIG", "/var/lib/mesh-dev/t-laptop/kubeconfig".to_owned())];
        let mut laptop = Self { shell: Session::start(home, &home.join("bin"), true, &variables)? };

        laptop.run("unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY")?;
        laptop.run(BOOT)?;
        laptop.until("[ $(ss -Hltun | wc -l) = 3 ] && busybox nslookup -type=a wiki.office.test 192.0.2.2")?;
        Ok(laptop)
    }

    fn run(&mut self, script: &str) -> Result<String> {
        let (code, output) = self.shell.run(script, LIMIT)?;
        ensure!(code == 0, "`{script}` exited with {code}: {output}");
        Ok(output)
    }

    fn until(&mut self, script: &str) -> Result<String> {
        eventually(script, LIMIT, || self.run(script))
    }

    fn fails_with(&mut self, script: &str, message: &str) -> Result<()> {
        let (code, output) = self.shell.run(script, LIMIT)?;
        ensure!(code != 0 && output.contains(message), "`{script}` exited with {code}: {output}");
        Ok(())
    }

    fn prints(&mut self, script: &str, expected: &str) -> Result<()> {
        let output = self.run(script)?;
        ensure!(output == expected, "`{script}` printed:\n{output}\ninstead of:\n{expected}");
        Ok(())
    }

    /// Checks that the pod gets a page from the office by its name.
    fn pod_reaches_office(&mut self) -> Result<()> {
        self.until("kubectl exec shell -- timeout 5 wget -qO- http://wiki.office.test | grep welcome").map(drop)
    }

    /// Kills every process of the machine, and boots it again.
    fn power_cycle(mut self, home: &Path) -> Result<Self> {
        let namespace = self.run("readlink /proc/self/ns/pid")?;
        drop(self);

        eventually("the machine's processes have exited", LIMIT, || {
            let mut links =
                fs::read_dir("/proc")?.flatten().flat_map(|entry| fs::read_link(entry.path().join("ns/pid")));
            ensure!(links.all(|link| link != Path::new(&namespace)), "a process is left");
            Ok(())
        })?;
        Self::boot(home)
    }
}

fn create_home() -> Result<TempDir> {
    let home = tempfile::Builder::new().prefix("mesh-").tempdir()?;
    let bin = home.path().join("bin");
    fs::create_dir(&bin)?;
    symlink(mesh(), bin.join("mesh"))?;
    symlink(&clients()[clients().len() - 1].path, bin.join("kubectl"))?;

    fs::write(home.path().join("name_server.py"), include_str!("name_server.py"))?;
    Image::busybox(BUSYBOX)?.write(&home.path().join("busybox.tar"))?;
    Ok(home)
}

fn traffic_leaves(laptop: &mut Laptop) -> Result<()> {
    laptop.run("kubectl exec shell -- wget -qO- http://10.89.128.11/large | cmp - www/large")?;
    laptop.run(&format!("{ON_NODE} busybox ping -c 1 -W 20 10.89.128.11"))?;
    laptop.run(&format!("{ON_NODE} busybox nslookup -type=a wiki.office.test 192.0.2.2 | grep 10.89.128.11"))?;

    laptop.fails_with(&format!("{ON_NODE} busybox nc 10.89.128.11 81"), "Connection refused")?;
    laptop.fails_with(&format!("{ON_NODE} busybox nc 203.0.113.1 80"), "Network is unreachable")
}

fn nodes_follow_the_resolver(laptop: &mut Laptop) -> Result<()> {
    let lookup = format!("{ON_NODE} busybox nslookup -type=a wiki.office.test | grep 10.89.128.11");
    laptop.run(&lookup)?;
    // A web server stands in for DNS over TCP.
    laptop.prints(&format!("{ON_NODE} busybox wget -qO- http://127.0.0.53:53"), "welcome")?;

    laptop.run("echo 'nameserver 127.0.1.1' > resolv.conf")?;
    laptop.until(&lookup)?;
    laptop.run("echo 'nameserver 127.0.0.53' > resolv.conf").map(drop)
}

fn browser_reaches_cluster(laptop: &mut Laptop) -> Result<()> {
    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/web");
    laptop.run(&format!("mesh image load busybox.tar --name busybox:1.36 && kubectl apply -f '{example}'"))?;
    laptop
        .run("kubectl -n web expose deployment web --name public --type LoadBalancer --port 80 --target-port 8080")?;

    laptop.until("curl -fsS -m 5 http://172.16.128.11 | grep web-")?;
    laptop.run("curl -fksS \"$(mesh ui 2> /dev/null)\" | grep -i '<html'").map(drop)
}

#[test]
fn cluster_fits_a_laptop_and_survives_a_reboot() {
    let home = create_home().unwrap();
    let mut laptop = Laptop::boot(home.path()).unwrap();
    let settings = laptop.run(SETTINGS).unwrap();
    let links = laptop.run(LINKS).unwrap();

    step("the cluster avoids the VPN's addresses, and changes no setting", || {
        laptop.run("mesh dev up --nodes 2 --name t-laptop 2>&1 | grep 'node-1 is ready at 172.16.128.11'")?;
        laptop.prints(SETTINGS, &settings)
    });
    step("a pod resolves and reaches a server behind the VPN", || {
        laptop.run("mesh image load busybox.tar")?;
        laptop.until(&format!("kubectl run shell --image {BUSYBOX} -- sleep 1000000"))?;
        laptop.pod_reaches_office()
    });
    step("TCP, UDP, ping and their errors pass the gateway", || traffic_leaves(&mut laptop));
    step("nodes use the host's stub resolver, also after it changes", || nodes_follow_the_resolver(&mut laptop));
    step("a browser reaches the quick start's app and the dashboard", || browser_reaches_cluster(&mut laptop));
    step("status reports a dead gateway, and up replaces it", || {
        laptop.run("kill -9 $(mesh dev status --name t-laptop -o json | jq .gatewayPid)")?;
        laptop.until("mesh dev status --name t-laptop 2>&1 | grep 'gateway to other networks is not running'")?;
        laptop.run("mesh dev up --name t-laptop")?;
        laptop.pod_reaches_office()
    });

    let identity = laptop.run(IDENTITY).unwrap();
    step("stop leaves only files", || {
        laptop.run("mesh dev stop --name t-laptop && mesh dev stop --name t-laptop")?;
        eventually("the killed processes are reaped", LIMIT, || laptop.prints(LINKS, &links))?;
        laptop.fails_with("mesh dev start node-1 --name t-laptop", "start it with `mesh dev up --name t-laptop`")
    });
    step("up does not take addresses that the host now uses", || {
        laptop.run("ip address add 172.16.128.9/24 dev vpn0")?;
        laptop.fails_with("mesh dev up --name t-laptop", "overlaps the subnet 172.16.128.0/24 on vpn0")?;
        laptop.run("ip address delete 172.16.128.9/24 dev vpn0")
    });
    step("up resumes the same cluster", || {
        laptop.run("mesh dev up --name t-laptop")?;
        laptop.pod_reaches_office()?;
        laptop.prints(IDENTITY, &identity)
    });

    let mut laptop = laptop.power_cycle(home.path()).unwrap();
    step("after a reboot, a new cluster leaves the stopped one its addresses", || {
        laptop.run("mesh dev up --nodes 1 --name t-laptop-b 2>&1 | grep 'node-1 is ready at 172.16.129.11'")?;
        laptop.run("mesh dev down --name t-laptop-b")
    });
    step("up resumes the same cluster after the reboot", || {
        laptop.run("mesh dev up --name t-laptop")?;
        laptop.pod_reaches_office()?;
        laptop.prints(IDENTITY, &identity)
    });
    step("down leaves the machine as it was", || {
        laptop.run("mesh dev down --name t-laptop")?;
        eventually("the killed processes are reaped", LIMIT, || laptop.prints(LINKS, &links))?;
        laptop.prints(SETTINGS, &settings)
    });
}
