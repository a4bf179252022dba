//! Tests everyday kubectl commands with the oldest and newest client, through every node.
//! Spec: <https://kubernetes.io/docs/reference/kubectl/>.

mod rows;

use anyhow::Result;
use cluster::{Cluster, clients, step};

/// Runs the cases for each client and node in a separate namespace. The clients run concurrently.
#[test]
fn old_and_new_kubectl_work_through_every_node() {
    let cluster = Cluster::start(3).unwrap();
    std::thread::scope(|scope| {
        for client in clients() {
            scope.spawn(|| of_client(&cluster, client));
        }
    });
}

fn of_client(cluster: &Cluster, client: &cluster::Client) {
    for node in 0..cluster.nodes.len() {
        let namespace = format!("c{}-n{node}", client.minor);
        let target = format!("kubectl 1.{} on {}", client.minor, cluster.nodes[node].name);
        let kubectl = cluster.kubectl(client, node);
        let other = cluster.kubectl(client, (node + 1) % cluster.nodes.len());
        for (topic, rows) in rows::TOPICS {
            step(&format!("{target}: {topic}"), || rows.iter().try_for_each(|row| row.run(&kubectl, &namespace)));
        }
        step(&format!("{target}: edit"), || rows::edit(&kubectl, cluster.root(), &namespace));
        step(&format!("{target}: get -w shows what another node wrote"), || watch(&kubectl, &other, &namespace));
        step(&format!("{target}: delete"), || rows::DELETES.iter().try_for_each(|row| row.run(&kubectl, &namespace)));
    }
}

fn watch(kubectl: &cluster::Kubectl, other: &cluster::Kubectl, namespace: &str) -> Result<()> {
    let follow =
        format!("get configmaps -n {namespace} -l watched=yes -w -o custom-columns=A:.metadata.name,B:.data.k");
    let watched = kubectl.follow(&follow)?;
    let make = |name: &str, value: &str| {
        format!(
            "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}, labels: {{watched: 'yes'}}}}\ndata: {{k: {value}}}"
        )
    };
    // If the watch starts after this write, its initial list shows the object.
    other.prints(&format!("create -n {namespace} -f -"), &make("w1", "one"), &["created"])?;
    watched.wait_for_line("one")?;
    other.prints(&format!("apply -n {namespace} -f -"), &make("w1", "two"), &["configured"])?;
    watched.wait_for_line("two")?;
    other.prints(&format!("create -n {namespace} -f -"), &make("w2", "three"), &["created"])?;
    watched.wait_for_line("three")?;
    Ok(())
}
