//! Pods that call a Service continuously and log each call, to measure what in-cluster clients see.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::{Kubectl, eventually};

/// The default timeout of one call. A dead endpoint does not respond, and the next call goes to another.
const CALL_SECONDS: u32 = 1;

/// How long the pods may take to start calling on a busy machine.
const START_LIMIT: Duration = Duration::from_secs(90);

/// The number of consecutive successful calls that counts as recovery.
const STEADY: usize = 40;

/// One call and its result.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Call {
    /// When the call started, in seconds of machine uptime.
    pub at: f64,
    /// The client's exit code: 1 for an error such as an unknown name, 143 for a timeout.
    pub exit: u8,
}

impl Call {
    /// Returns whether the call got a response in time.
    pub fn succeeded(&self) -> bool {
        self.exit == 0
    }
}

/// One caller pod per node, named `caller-<node>`.
#[derive(Debug)]
pub struct Callers {
    nodes: Vec<String>,
    script: String,
}

impl Callers {
    /// Starts a caller on each node and waits until each has had a successful call. The pods tolerate all taints.
    ///
    /// # Errors
    /// Fails if the pods do not run or get no response.
    pub fn start(kubectl: &Kubectl, nodes: &[String], url: &str) -> Result<Self> {
        Self::start_with(kubectl, nodes, url, CALL_SECONDS)
    }

    /// Like [`Callers::start`], with a custom timeout per call.
    ///
    /// # Errors
    /// See [`Callers::start`].
    pub fn start_with(kubectl: &Kubectl, nodes: &[String], url: &str, seconds: u32) -> Result<Self> {
        let script = format!(
            "while true; do t=$(cut -d\" \" -f1 /proc/uptime); \
             timeout {seconds} wget -q -O - {url} > /dev/null 2>&1; echo $t $?; usleep 50000; done"
        );
        let callers = Self { nodes: nodes.to_vec(), script };
        nodes.iter().try_for_each(|node| callers.create(kubectl, node))?;
        callers.wait_for_success(kubectl, nodes)?;
        Ok(callers)
    }

    fn create(&self, kubectl: &Kubectl, node: &str) -> Result<()> {
        let pod = pod_on(
            node,
            "caller",
            serde_json::json!({ "image": crate::BUSYBOX, "command": ["sh", "-c", self.script] }),
        );
        kubectl.prints("create -f -", &pod.to_string(), &["created"]).map(drop)
    }

    fn wait_for_success(&self, kubectl: &Kubectl, nodes: &[String]) -> Result<()> {
        eventually("every caller gets a response", START_LIMIT, || {
            let calls = self.calls(kubectl, nodes)?;
            let failing: Vec<_> = calls.iter().filter(|(_, calls)| !calls.iter().any(Call::succeeded)).collect();
            ensure!(failing.is_empty(), "no response: {failing:?}");
            Ok(())
        })
    }

    /// Replaces a caller that died with its machine, and waits for a successful call.
    ///
    /// # Errors
    /// See [`Callers::start`].
    pub fn recreate(&self, kubectl: &Kubectl, node: &str) -> Result<()> {
        kubectl.prints(&format!("delete pod caller-{node} --force --grace-period=0"), "", &[])?;
        self.create(kubectl, node)?;
        self.wait_for_success(kubectl, &[node.to_owned()])
    }

    /// Waits until each node's caller has had many consecutive successes after `since`. Returns, by node, the seconds
    /// from `since` to the start of the last failed call, or 0 if none failed.
    ///
    /// # Errors
    /// Fails if recovery takes longer than `limit`.
    pub fn recovered(
        &self,
        kubectl: &Kubectl,
        nodes: &[String],
        since: f64,
        limit: Duration,
    ) -> Result<BTreeMap<String, f64>> {
        let seen = eventually("calls succeed", limit, || {
            let calls = self.calls(kubectl, nodes)?;
            for (node, calls) in &calls {
                let steady = calls.iter().rev().take_while(|call| call.succeeded() && call.at > since).count();
                ensure!(steady >= STEADY, "{node}: {steady} consecutive successes");
            }
            Ok(calls)
        })?;
        let last =
            |calls: Vec<Call>| calls.iter().rev().find(|call| !call.succeeded()).map_or(0.0, |call| call.at - since);
        Ok(seen.into_iter().map(|(node, calls)| (node, last(calls).max(0.0))).collect())
    }

    /// Returns all calls from these nodes so far.
    ///
    /// # Errors
    /// Fails if a pod's log cannot be read.
    pub fn calls(&self, kubectl: &Kubectl, nodes: &[String]) -> Result<BTreeMap<String, Vec<Call>>> {
        let mut all = BTreeMap::new();
        for node in self.nodes.iter().filter(|node| nodes.contains(node)) {
            let log = kubectl.prints(&format!("logs caller-{node}"), "", &[])?;
            all.insert(node.clone(), log.lines().filter_map(call).collect());
        }
        Ok(all)
    }
}

/// Returns a single-container pod `<name>-<node>` that is pinned to the node and tolerates all taints.
pub fn pod_on(node: &str, name: &str, mut container: serde_json::Value) -> serde_json::Value {
    container["name"] = "c".into();
    serde_json::json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": format!("{name}-{node}"), "labels": { "app": name } },
        "spec": {
            "nodeSelector": { "kubernetes.io/hostname": node },
            "tolerations": [{ "operator": "Exists" }],
            "terminationGracePeriodSeconds": 0,
            "containers": [container],
        },
    })
}

fn call(line: &str) -> Option<Call> {
    let (at, exit) = line.split_once(' ')?;
    Some(Call { at: at.parse().ok()?, exit: exit.parse().ok()? })
}

/// Returns the machine's uptime in seconds, the clock that calls use.
///
/// # Errors
/// Fails if `/proc/uptime` cannot be read.
pub fn uptime() -> Result<f64> {
    Ok(testkit::ledger::uptime()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_call_log_line() {
        assert_eq!(call("12.50 0"), Some(Call { at: 12.5, exit: 0 }));
        assert_eq!(call("12.50 143"), Some(Call { at: 12.5, exit: 143 }));
        assert_eq!(call("sh: something"), None);
    }
}
