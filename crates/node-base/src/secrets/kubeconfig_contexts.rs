//! Names the entries of a kubeconfig.
//!
//! When kubectl merges files, the first entry with a given name wins. Every name therefore includes the cluster's.

use api_json::Value;

/// The context that releases up to 0.3.0 wrote. It remains as an alias, as does `mesh-NODE`.
const ALIAS: &str = "mesh";

/// The cluster that a kubeconfig points at.
#[derive(Clone, Debug)]
pub struct KubeconfigCluster {
    /// The cluster's name.
    pub name: String,
    /// The URL of the current context, as `https://host:port`.
    pub server: String,
    /// Node names and their URLs. Each becomes a fallback context.
    pub nodes: Vec<(String, String)>,
}

/// The parts of a kubeconfig that have names, as YAML.
pub(super) struct Entries {
    pub(super) clusters: String,
    pub(super) contexts: String,
    pub(super) user: String,
    pub(super) current_context: String,
}

impl KubeconfigCluster {
    /// Returns the entries for a user, or for the administrator. `authority` is the CA bundle in base64.
    pub(super) fn entries(&self, user: Option<&str>, authority: &str) -> Entries {
        // Two users' files for one cluster can be merged too.
        let context = user.map_or(self.name.clone(), |user| format!("{user}@{}", self.name));
        let user = quoted(&format!("{}@{}", user.unwrap_or("admin"), self.name));

        let mut servers = vec![(String::new(), &self.server)];
        servers.extend(self.nodes.iter().map(|(node, server)| (format!("-{node}"), server)));

        let mut clusters = String::new();
        for (suffix, server) in &servers {
            let name = quoted(&format!("{}{suffix}", self.name));
            clusters += &format!(
                "- name: {name}\n  cluster:\n    server: {server}\n    certificate-authority-data: {authority}\n"
            );
        }

        let mut names = Vec::new();
        let mut contexts = String::new();
        for prefix in [context.as_str(), ALIAS] {
            for (suffix, _) in &servers {
                let name = quoted(&format!("{prefix}{suffix}"));
                let cluster = quoted(&format!("{}{suffix}", self.name));

                // kubectl rejects a file that repeats a name, as a cluster called `mesh` would.
                if !names.contains(&name) {
                    contexts += &format!("- name: {name}\n  context:\n    cluster: {cluster}\n    user: {user}\n");
                    names.push(name);
                }
            }
        }

        Entries { clusters, contexts, user, current_context: quoted(&context) }
    }
}

/// Quotes a name as a JSON string, which is also valid YAML. A user's name may contain YAML syntax, and a cluster's may
/// look like a number or a boolean.
fn quoted(name: &str) -> String {
    Value::from(name).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contexts_name_the_cluster_and_keep_their_aliases() {
        let cases = [
            ("home", None, "home home-n2 mesh mesh-n2"),
            ("home", Some("ann"), "ann@home ann@home-n2 mesh mesh-n2"),
            ("mesh", None, "mesh mesh-n2"),
            ("mesh-n2", None, "mesh-n2 mesh-n2-n2 mesh"),
        ];

        for (name, user, expected) in cases {
            let nodes = vec![("n2".to_owned(), "https://b".to_owned())];
            let entries = KubeconfigCluster { name: name.into(), server: "https://a".into(), nodes }.entries(user, "");
            let names: Vec<&str> = entries.contexts.lines().filter_map(|line| line.strip_prefix("- name: ")).collect();

            assert_eq!(names.join(" ").replace('"', ""), expected);
            assert_eq!(entries.current_context, names[0]);
        }
    }
}
