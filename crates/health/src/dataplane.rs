//! Checks this node's data plane: the process, its rules, DNS, and the failures that it sees in real traffic.

use net_pod::dataplane::wire::TrafficFailures;
use net_pod::dataplane::{DataplaneCommand, Report, Status, connect};
use node_base::config::Config;
use node_base::handles::Members;
use node_base::handles::problems::Problem;
use tokio::time::timeout;

use super::{PROBE_TIMEOUT, dns_probe, name_some};

/// The result of one round.
#[derive(Debug, Default)]
pub(super) struct DataplaneHealth {
    pub(super) is_up: bool,
    /// What is wrong at this moment.
    pub(super) problems: Vec<Problem>,
    /// The failures that clients have seen for a while.
    pub(super) traffic: Vec<Problem>,
}

/// Queries the data plane and probes DNS. On a node without pods, the result has no problems and `is_up` is false.
pub(crate) async fn check(node: &str, config: &Config, members: &Members) -> DataplaneHealth {
    if !config.pods {
        return DataplaneHealth::default();
    }

    let Ok(Some((status, failures))) = timeout(PROBE_TIMEOUT, query(config)).await else {
        let message = "the data plane is not responding, so DNS, Ingresses and traffic with other nodes' pods fail";
        let fix = format!(
            "mesh replaces a hung data plane within a minute; if this lasts longer, {}, and resume a \
             stopped `mesh dataplane` with `kill -CONT`",
            read_log_advice(node)
        );
        return DataplaneHealth { problems: vec![Problem::fail("dataplane", message, fix)], ..Default::default() };
    };

    let mut problems = of_status(node, &status);
    if let Some(Err(error)) = dns_probe::run(config, members, PROBE_TIMEOUT).await {
        let fix = format!(
            "allow ports 53 and 10053 of the cluster DNS address in the firewall, and {}",
            read_log_advice(node)
        );
        problems.push(Problem::fail("dns", format!("pods cannot resolve kubernetes.default: {error}"), fix));
    }

    DataplaneHealth { is_up: true, problems, traffic: of_traffic(node, &failures) }
}

/// Returns the data plane's status and traffic failures, or `None` if it does not report its status.
async fn query(config: &Config) -> Option<(Status, TrafficFailures)> {
    let mut link = connect(&config.state_dir, dataplane::build()).await.ok()?;
    let Ok(Report::Status(status)) = link.request(DataplaneCommand::Observe).await else { return None };

    match link.request(DataplaneCommand::ObserveTraffic).await {
        Ok(Report::Traffic(failures)) => Some((status, failures)),
        // The status is still valid if the data plane has exited since.
        _ => Some((status, TrafficFailures::default())),
    }
}

fn of_status(node: &str, status: &Status) -> Vec<Problem> {
    let mut problems = Vec::new();

    for error in &status.errors {
        let part = error.split(':').next().unwrap_or_default();
        let fix = match part {
            "ingress" => format!("free the port on {node}; `ss -ltnp` shows the process that uses it"),
            _ => format!("{}, and run `mesh check` there to find missing kernel features", read_log_advice(node)),
        };
        problems.push(Problem::fail("dataplane", error, fix).about(part));
    }

    if !status.fed {
        let message = "the data plane receives no updates, and forwards with its last known state";
        problems.push(Problem::warn("dataplane", message, format!("restart mesh on {node}")));
    }
    problems
}

/// Converts failures in real traffic to problems. They only warn, because the cause is usually outside Mesh.
fn of_traffic(node: &str, failures: &TrafficFailures) -> Vec<Problem> {
    let mut problems = Vec::new();

    if !failures.dns_upstreams.is_empty() {
        let servers: Vec<_> = failures.dns_upstreams.iter().map(ToString::to_string).collect();
        problems.push(Problem::warn(
            "dns upstreams",
            format!("pods cannot resolve external names, because queries to {} fail", name_some(&servers)),
            format!(
                "check that {node} reaches these servers and that they accept its queries, or replace them in its \
                 /etc/resolv.conf or in the ConfigMap kube-system/coredns-custom"
            ),
        ));
    }

    for object in &failures.routes {
        let message = format!("{object}: requests fail with 5xx or get no response");
        let fix = "check that its Service has ready pods that listen on the target port, and read their logs";
        problems.push(Problem::warn("routes", message, fix).about(object));
    }
    problems
}

fn read_log_advice(node: &str) -> String {
    format!("read dataplane.log in the data directory of {node}")
}
