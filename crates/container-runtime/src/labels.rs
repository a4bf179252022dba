//! The containerd labels that store the state of sandboxes and containers.

use std::collections::{BTreeMap, HashMap};

use jiff::Timestamp;

use crate::{Exit, PodRef, SandboxId};

/// The kind of record: [`SANDBOX`] or [`CONTAINER`].
pub(crate) const KIND: &str = "mesh.kind";
pub(crate) const SANDBOX: &str = "sandbox";
pub(crate) const CONTAINER: &str = "container";

/// Set when a container is about to be started.
pub(crate) const STARTED_AT: &str = "mesh.started-at";
/// The namespaces of a sandbox, as JSON.
pub(crate) const NAMESPACES: &str = "mesh.namespaces";
/// A container's user namespace, as JSON.
pub(crate) const USERS: &str = "mesh.users";
/// The `process.user` of a container's OCI spec, as JSON.
pub(crate) const PROCESS_USER: &str = "mesh.process-user";
/// The signal that stops a container.
pub(crate) const STOP_SIGNAL: &str = "mesh.stop-signal";
/// The SELinux labels of a sandbox or container, as JSON. Absent if it runs unlabelled.
pub(crate) const SELINUX: &str = "mesh.selinux";
/// The directory of the volumes that a container's image declares.
pub(crate) const ANONYMOUS_VOLUMES: &str = "mesh.anonymous-volumes";
/// A sandbox's runtime handler.
pub(crate) const HANDLER: &str = "mesh.handler";
/// Set on a sandbox whose privileged containers are denied the host's devices.
pub(crate) const HIDES_DEVICES: &str = "mesh.hides-devices";

/// The cgroup. For a sandbox, the parent of its containers' cgroups.
pub(crate) const CGROUP: &str = "mesh.cgroup";
/// The log file.
pub(crate) const LOG_PATH: &str = "mesh.log-path";
/// The log rotation limits, as `<bytes>/<files>`.
pub(crate) const LOG_LIMITS: &str = "mesh.log-limits";
/// Set if the container has a terminal.
pub(crate) const TTY: &str = "mesh.tty";
/// Set if clients can write to stdin: [`STDIN_OPEN`], or [`STDIN_ONCE`] if it closes after the first client.
pub(crate) const STDIN: &str = "mesh.stdin";
pub(crate) const STDIN_OPEN: &str = "kept";
pub(crate) const STDIN_ONCE: &str = "once";
/// The chain ID of the image's snapshot.
pub(crate) const IMAGE_CHAIN: &str = "mesh.image-chain";
/// The image's manifest digest.
pub(crate) const IMAGE_DIGEST: &str = "mesh.image-digest";
/// The digest that the image's name referred to. Release 0.2.0 did not set it.
pub(crate) const REPO_DIGEST: &str = "mesh.repo-digest";

/// On content: a layer that was fetched without credentials, so that other nodes may read it.
pub(crate) const SHARED: &str = "mesh.shared";
/// On an image: the digest that its tag had in the registry or archive.
pub(crate) const TAG_DIGEST: &str = "mesh.tag-digest";

const FINISHED_AT: &str = "mesh.finished-at";
const EXIT_CODE: &str = "mesh.exit-code";
const OOM_KILLED: &str = "mesh.oom-killed";
const MESSAGE: &str = "mesh.message";

pub(crate) const UID: &str = "io.kubernetes.pod.uid";
const NAMESPACE: &str = "io.kubernetes.pod.namespace";
const POD: &str = "io.kubernetes.pod.name";
const NAME: &str = "io.kubernetes.container.name";
const ATTEMPT: &str = "mesh.attempt";
pub(crate) const SANDBOX_ID: &str = "mesh.sandbox";
/// The prefix of the caller's labels.
const CALLER: &str = "user/";

/// Maximum length in bytes of a value that has no bound of its own. A label can hold 4,096.
const VALUE_BYTES_MAX: usize = 2048;

/// The pod and attempt that a record belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) pod: PodRef,
    pub(crate) attempt: u32,
    /// `None` for a sandbox.
    pub(crate) container: Option<ContainerIdentity>,
    /// The caller's labels, without their prefix.
    pub(crate) caller: BTreeMap<String, String>,
}

/// The part of an [`Identity`] that only containers have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ContainerIdentity {
    pub(crate) sandbox: SandboxId,
    pub(crate) name: String,
}

impl Identity {
    pub(crate) fn to_labels(&self) -> HashMap<String, String> {
        let kind = if self.container.is_some() { CONTAINER } else { SANDBOX };
        let mut labels = HashMap::from([
            (KIND.to_owned(), kind.to_owned()),
            (UID.to_owned(), self.pod.uid.clone()),
            (NAMESPACE.to_owned(), self.pod.namespace.clone()),
            (POD.to_owned(), self.pod.name.clone()),
            (ATTEMPT.to_owned(), self.attempt.to_string()),
        ]);
        if let Some(ContainerIdentity { sandbox, name }) = &self.container {
            labels.insert(SANDBOX_ID.to_owned(), sandbox.to_string());
            labels.insert(NAME.to_owned(), name.clone());
        }

        labels.extend(self.caller.iter().map(|(key, value)| (of_caller(key), value.clone())));
        labels
    }

    /// Returns `None` for a record that Mesh did not create.
    pub(crate) fn from_labels(labels: &HashMap<String, String>) -> Option<Self> {
        let text = |key: &str| labels.get(key).cloned();
        let container = match labels.get(KIND)?.as_str() {
            SANDBOX => None,
            CONTAINER => Some(ContainerIdentity { sandbox: SandboxId::from(text(SANDBOX_ID)?), name: text(NAME)? }),
            _ => return None,
        };

        let caller =
            labels.iter().filter_map(|(key, value)| Some((key.strip_prefix(CALLER)?.to_owned(), value.clone())));

        Some(Self {
            pod: PodRef { uid: text(UID)?, namespace: text(NAMESPACE)?, name: text(POD)? },
            attempt: text(ATTEMPT)?.parse().ok()?,
            container,
            caller: caller.collect(),
        })
    }
}

/// Returns the stored key of a caller's label.
pub(crate) fn of_caller(key: &str) -> String {
    format!("{CALLER}{key}")
}

/// Returns the [`PROCESS_USER`] label for an OCI spec, or `None` if the user has too many groups for a label.
pub(crate) fn process_user(oci_spec: &serde_json::Value) -> Option<(String, String)> {
    let user = oci_spec["process"]["user"].to_string();
    (user.len() <= VALUE_BYTES_MAX).then(|| (PROCESS_USER.to_owned(), user))
}

/// Encodes an exit as labels.
pub(crate) fn exit_to_labels(exit: &Exit) -> Vec<(&'static str, String)> {
    let mut labels = vec![(FINISHED_AT, exit.finished_at.to_string()), (OOM_KILLED, exit.oom_killed.to_string())];
    if let Some(code) = exit.code {
        labels.push((EXIT_CODE, code.to_string()));
    }
    if let Some(message) = &exit.message {
        labels.push((MESSAGE, shortened(message)));
    }

    labels
}

/// Decodes an exit from labels.
pub(crate) fn exit_from_labels(labels: &HashMap<String, String>) -> Option<Exit> {
    let finished_at = time(labels, FINISHED_AT)?;

    Some(Exit {
        code: labels.get(EXIT_CODE).and_then(|code| code.parse().ok()),
        oom_killed: labels.get(OOM_KILLED).is_some_and(|value| value == "true"),
        started_at: time(labels, STARTED_AT).unwrap_or(finished_at),
        finished_at,
        message: labels.get(MESSAGE).cloned(),
    })
}

/// Decodes a timestamp label.
pub(crate) fn time(labels: &HashMap<String, String>, key: &str) -> Option<Timestamp> {
    labels.get(key)?.parse().ok()
}

fn shortened(message: &str) -> String {
    message[..message.floor_char_boundary(VALUE_BYTES_MAX)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(container: Option<ContainerIdentity>) -> Identity {
        let pod = PodRef { uid: "u".into(), namespace: "n".into(), name: "p".into() };
        Identity { pod, attempt: 3, container, caller: BTreeMap::from([("a/b".into(), "c".into())]) }
    }

    #[test]
    fn identity_round_trips() {
        let container = ContainerIdentity { sandbox: SandboxId::of("u", 3), name: "web".into() };
        for identity in [identity(None), identity(Some(container))] {
            assert_eq!(Identity::from_labels(&identity.to_labels()), Some(identity));
        }

        assert_eq!(Identity::from_labels(&HashMap::new()), None);
    }

    #[test]
    fn exit_round_trips() {
        let at = Timestamp::UNIX_EPOCH;
        for (code, message) in [(Some(137), None), (None, Some("no such file".to_owned()))] {
            let exit = Exit { code, oom_killed: true, started_at: at, finished_at: at, message };
            let labels = exit_to_labels(&exit).into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
            assert_eq!(exit_from_labels(&labels), Some(exit));
        }
    }
}
