//! Finds out which pods can call each other.

use std::collections::BTreeMap;

use anyhow::Result;
use cluster::{BackgroundKubectl, Kubectl};

/// The pod whose traffic the policies control.
const SUBJECT: &str = "xa";

/// The ports that each pod serves.
const PORTS: [u16; 2] = [80, 81];

/// Starts the line on which a shell lists the calls that succeeded.
const RESULT: &str = "served:";

/// The pods' addresses, by names such as `xa`.
pub(super) type Addresses = BTreeMap<String, String>;

/// Keeps a shell open in each pod, because starting kubectl and an exec for each probe is expensive.
pub(super) struct Prober {
    addresses: Addresses,
    shells: BTreeMap<String, BackgroundKubectl>,
}

impl Prober {
    pub(super) fn start(kubectl: &Kubectl, addresses: &Addresses) -> Result<Self> {
        let mut shells = BTreeMap::new();
        for pod in addresses.keys() {
            let (namespace, name) = pod.split_at(1);
            shells.insert(pod.clone(), kubectl.follow(&format!("exec -i -n {namespace} {name} -- sh"))?);
        }

        Ok(Self { addresses: addresses.clone(), shells })
    }

    /// Returns the pods that can reach `x/a`, then the pods that it can reach, for each port.
    pub(super) fn connectivity(&self) -> Result<[String; 4]> {
        // All calls run at once, because each one that is denied waits for its timeout.
        for (source, shell) in &self.shells {
            shell.send_line(&self.script(source))?;
        }

        let mut output = String::new();
        for shell in self.shells.values() {
            output += &shell.wait_for_line(RESULT)?;
            output.push('\n');
        }

        let succeeded: Vec<&str> = output.split_whitespace().collect();
        let others = || self.addresses.keys().map(String::as_str).filter(|pod| *pod != SUBJECT);
        let was_served = |source: &str, target: &str, port| succeeded.contains(&label(source, target, port).as_str());

        let [in_80, in_81] = PORTS.map(|port| join(others().filter(|pod| was_served(pod, SUBJECT, port))));
        let [out_80, out_81] = PORTS.map(|port| join(others().filter(|pod| was_served(SUBJECT, pod, port))));
        Ok([in_80, in_81, out_80, out_81])
    }

    /// Returns a command that makes a pod's calls: `x/a` calls all others, and they call it.
    fn script(&self, source: &str) -> String {
        let targets = self.addresses.iter().filter(|(target, _)| (source == SUBJECT) != (*target == SUBJECT));

        let mut calls = Vec::new();
        for (target, ip) in targets {
            for port in PORTS {
                let label = label(source, target, port);
                calls.push(format!("(timeout 2 wget -qO- http://{ip}:{port}/ | grep -q served && echo {label}) &"));
            }
        }

        // Nothing reads kubectl's error output, so it must not fill up.
        format!("echo {RESULT} $({{ {} wait; }} 2> /dev/null)", calls.join(" "))
    }
}

fn label(source: &str, target: &str, port: u16) -> String {
    format!("{source}-{target}:{port}")
}

fn join<'a>(pods: impl Iterator<Item = &'a str>) -> String {
    pods.collect::<Vec<_>>().join(" ")
}
