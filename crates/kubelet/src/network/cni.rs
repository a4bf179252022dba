//! Runs CNI plugins together with the pod network. See <https://www.cni.dev/docs/spec/>.
//!
//! Mesh installs a configuration list whose only plugin, `mesh`, stands for the pod network. Other software
//! appends its plugins to that list, or delegates to it from its own. While the list is unchanged, no process is started.

mod config;

use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use std::{fs, io};

use api_json::{Value, json};
use api_views::Pod;
pub use config::CniSettings;
use futures::future::BoxFuture;
use net_pod::pod::{Attachment, POD_LINK, host_link};
use nix::sys::stat::Mode;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::process::Command;
use tracing::warn;

use crate::network::NetworkError;
use crate::pods::checkpoint;
use crate::volumes::dirs::if_exists;

/// How long one plugin may run.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum bytes read from each output of a plugin.
const OUTPUT_BYTES: u64 = 1 << 20;

/// The extensions of the named pipes through which Mesh's plugin talks to the kubelet.
const PIPES: [&str; 2] = ["request", "response"];

/// Attaches a pod to the pod network.
type Attach<'a> = BoxFuture<'a, Result<Attachment, NetworkError>>;

/// Why a pod's plugins could not be run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CniError {
    #[error("CNI configuration {}: {cause}", path.display())]
    Config { path: PathBuf, cause: config::ConfigError },
    #[error("the list has no plugins")]
    NoPlugins,
    #[error("CNI plugin {} failed ({verb}): {:.500}", executable.display(), cause.to_string().trim())]
    Plugin { executable: PathBuf, verb: &'static str, cause: PluginError },
    #[error("CNI plugin {plugin_type} did not delegate to mesh")]
    NotDelegated { plugin_type: Value },
    #[error("{}: {cause}", path.display())]
    Io { path: PathBuf, cause: io::Error },
    #[error(transparent)]
    Network(#[from] NetworkError),
}

/// Why one call of a plugin failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PluginError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it printed no result")]
    NoResult,
    #[error("{message} {details}")]
    Reported { message: String, details: String },
    #[error("{status}: {stderr}")]
    Exited { status: ExitStatus, stderr: String },
}

/// The node's CNI plugins.
#[derive(Debug)]
pub struct Cni {
    settings: CniSettings,
    /// Holds a [`Chain`] for each pod. It survives a reboot, because plugins can have state to release.
    records: PathBuf,
}

/// The plugins of one pod, with everything that `DEL` must repeat.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Chain {
    /// Each plugin's complete configuration.
    plugins: Vec<Value>,
    arguments: String,
    netns: PathBuf,
    /// The last plugin's result, once all have succeeded.
    result: Option<Value>,
}

impl Cni {
    pub(crate) fn new(settings: CniSettings, data_dir: &Path) -> Self {
        Self { settings, records: data_dir.join("cni") }
    }

    /// Creates Mesh's plugin and its configuration list, if chaining is on.
    pub(crate) fn install(&self) {
        if let Err(error) = config::install(&self.settings, &self.records) {
            warn!(%error, "failed to install the CNI configuration; pods will not start until this succeeds");
        }
    }

    fn path(&self, uid: &str, extension: &str) -> PathBuf {
        self.records.join(uid).with_added_extension(extension)
    }

    fn save(&self, uid: &str, chain: &Chain) -> Result<(), CniError> {
        let failed = |cause| CniError::Io { path: self.records.clone(), cause };

        let json = serde_json::to_vec(chain).map_err(|error| failed(error.into()))?;
        checkpoint::write(&self.path(uid, "json"), &json).map_err(failed)
    }

    /// Returns a pod's recorded plugins, or `None` if it has no readable record.
    fn load(&self, uid: &str) -> Option<Chain> {
        serde_json::from_slice(&fs::read(self.path(uid, "json")).ok()?).ok()
    }

    /// Records the plugins that a pod needs, before it is attached. Returns `None` if it needs none.
    pub(crate) fn begin(&self, pod: &Pod) -> Result<Option<Chain>, CniError> {
        let plugins = config::plugins(&self.settings, &self.records, pod)?;
        if plugins.iter().all(|plugin| plugin["type"] == config::MESH_PLUGIN) {
            return Ok(None);
        }

        let namespace = pod.metadata().namespace();
        let name = pod.metadata().name();
        let uid = pod.metadata().uid();
        let arguments = format!(
            "IgnoreUnknown=1;K8S_POD_NAMESPACE={namespace};K8S_POD_NAME={name};K8S_POD_UID={uid};K8S_POD_INFRA_CONTAINER_ID={uid}"
        );

        let chain = Chain { plugins, arguments, netns: PathBuf::new(), result: None };
        self.save(uid, &chain)?;
        Ok(Some(chain))
    }

    /// Runs `ADD` of each plugin. `attach` creates the pod's interface, and stands for Mesh's own plugin. After an
    /// error, the caller must call [`Self::delete`].
    pub(crate) async fn add(
        &self,
        uid: &str,
        mut chain: Chain,
        netns: PathBuf,
        attach: Attach<'_>,
    ) -> Result<Attachment, CniError> {
        chain.netns = netns;
        self.save(uid, &chain)?;

        let (first, rest) = chain.plugins.split_first().ok_or(CniError::NoPlugins)?;
        let (attachment, mut result) = if first["type"] == config::MESH_PLUGIN {
            let attachment = attach.await?;
            let result = mesh_result(uid, &attachment);
            (attachment, result)
        } else {
            self.add_delegating(uid, &chain, first, attach).await?
        };

        for plugin in rest {
            result = self.run("ADD", uid, &chain, plugin, Some(&result)).await?;
        }

        self.save(uid, &Chain { result: Some(result), ..chain })?;
        Ok(attachment)
    }

    /// Runs a plugin that calls Mesh's. Multus checks that the interface does not exist before that call, so the pod is
    /// attached only when Mesh's plugin requests it through a named pipe.
    async fn add_delegating(
        &self,
        uid: &str,
        chain: &Chain,
        plugin: &Value,
        attach: Attach<'_>,
    ) -> Result<(Attachment, Value), CniError> {
        let [request, response] = PIPES.map(|extension| self.path(uid, extension));
        let failed = |cause| CniError::Io { path: request.clone(), cause };
        let (mut requests, mut responses) = create_pipes(&request, &response).map_err(failed)?;

        let mut running = std::pin::pin!(self.run("ADD", uid, chain, plugin, None));
        tokio::select! {
            result = &mut running => {
                result?;
                return Err(CniError::NotDelegated { plugin_type: plugin["type"].clone() });
            }
            requested = requests.read_u8() => requested.map_err(failed)?,
        };

        let attachment = attach.await?;
        responses.write_all(format!("{}\n", mesh_result(uid, &attachment)).as_bytes()).await.map_err(failed)?;
        Ok((attachment, running.await?))
    }

    /// Returns whether a pod has a record.
    pub(crate) fn has(&self, uid: &str) -> bool {
        self.path(uid, "json").exists()
    }

    /// Returns whether a pod's plugins have begun but not succeeded.
    pub(crate) fn is_interrupted(&self, uid: &str) -> bool {
        self.load(uid).is_some_and(|chain| chain.result.is_none())
    }

    /// Runs `DEL` of a pod's plugins in reverse order.
    pub(crate) async fn delete(&self, uid: &str) -> Result<(), CniError> {
        let Some(chain) = self.load(uid) else { return Ok(()) };

        for plugin in chain.plugins.iter().rev() {
            // A plugin that was uninstalled must not keep the pod from being deleted.
            if plugin["type"] == config::MESH_PLUGIN || !self.executable(plugin).exists() {
                continue;
            }

            match self.run("DEL", uid, &chain, plugin, chain.result.as_ref()).await {
                Err(error) if chain.result.is_some() && chain.netns.exists() => return Err(error),
                // Plugins often fail to undo what they never did.
                Err(error) => warn!(%error, pod = uid, "failed to clean up after a CNI plugin"),
                Ok(_) => {}
            }
        }

        // Until the network is removed too, the pod must not count as attached.
        self.save(uid, &Chain { plugins: Vec::new(), result: None, ..chain })
    }

    /// Removes a pod's record.
    pub(crate) fn forget(&self, uid: &str) -> io::Result<()> {
        for extension in PIPES.into_iter().chain(["json"]) {
            if_exists(fs::remove_file(self.path(uid, extension)))?;
        }

        Ok(())
    }

    fn executable(&self, plugin: &Value) -> PathBuf {
        // Only the file name counts, so that the type cannot lead out of the directory.
        let plugin_type = Path::new(plugin["type"].as_str().unwrap_or_default());
        self.settings.bin_dir.join(plugin_type.file_name().unwrap_or_default())
    }

    /// Runs one plugin with the CNI command `verb`, and returns its result. `previous` is passed as `prevResult`.
    async fn run(
        &self,
        verb: &'static str,
        uid: &str,
        chain: &Chain,
        plugin: &Value,
        previous: Option<&Value>,
    ) -> Result<Value, CniError> {
        let mut input = plugin.clone();
        if let Some(previous) = previous {
            input["prevResult"] = previous.clone();
            input["prevResult"]["cniVersion"] = plugin["cniVersion"].clone();
        }

        let executable = self.executable(plugin);
        let netns = if chain.netns.exists() { &chain.netns } else { Path::new("") };
        let mut command = Command::new(&executable);
        command
            .env("CNI_COMMAND", verb)
            .env("CNI_CONTAINERID", uid)
            .env("CNI_IFNAME", POD_LINK)
            .env("CNI_ARGS", &chain.arguments)
            .env("CNI_NETNS", netns)
            .env("CNI_PATH", &self.settings.bin_dir)
            .env("MESH_CNI_DIR", &self.records);

        // The outer error is the timeout, and the inner one is the plugin's. Only `DEL` need not print a result.
        let cause = match tokio::time::timeout(TIMEOUT, invoke(command, &input)).await {
            Ok(Ok(result)) if result.is_object() || verb == "DEL" => return Ok(result),
            Ok(Ok(_)) => PluginError::NoResult,
            Ok(Err(error)) => error,
            Err(elapsed) => PluginError::Io(elapsed.into()),
        };
        Err(CniError::Plugin { executable, verb, cause })
    }
}

fn create_pipes(request: &Path, response: &Path) -> io::Result<(pipe::Receiver, pipe::Sender)> {
    for path in [request, response] {
        nix::unistd::mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR)?;
    }

    // In read-write mode, a pipe can be used before the plugin has opened its other end.
    let mut options = pipe::OpenOptions::new();
    options.read_write(true);
    Ok((options.open_receiver(request)?, options.open_sender(response)?))
}

/// Runs a plugin and returns its output, which is null if it is not JSON.
async fn invoke(mut command: Command, input: &Value) -> Result<Value, PluginError> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn()?;

    // A plugin may exit without reading its input.
    let stdin = child.stdin.take();
    let writing = async { stdin?.write_all(input.to_string().as_bytes()).await.ok() };
    let (_, stdout, stderr) = tokio::join!(writing, read(child.stdout.take()), read(child.stderr.take()));
    let status = child.wait().await?;

    let result: Value = serde_json::from_str(&stdout).unwrap_or_default();
    if status.success() {
        return Ok(result);
    }

    let Some(message) = result["msg"].as_str() else { return Err(PluginError::Exited { status, stderr }) };
    let details = result["details"].as_str().unwrap_or_default();
    Err(PluginError::Reported { message: message.to_owned(), details: details.to_owned() })
}

async fn read(output: Option<impl AsyncRead + Unpin>) -> String {
    let mut bytes = Vec::new();
    if let Some(output) = output {
        // The exit status reports a failure.
        let _ = output.take(OUTPUT_BYTES).read_to_end(&mut bytes).await;
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Describes the pod's link and addresses. `version` is for plugins that use a specification before 1.0.
fn mesh_result(uid: &str, attachment: &Attachment) -> Value {
    // The position of the pod's link in `interfaces`.
    const POD_INTERFACE: u32 = 1;

    let ip_entry = |address: &std::net::IpAddr| {
        let (bits, version) = if address.is_ipv4() { (32, "4") } else { (128, "6") };
        json!({ "interface": POD_INTERFACE, "address": format!("{address}/{bits}"), "version": version })
    };

    json!({
        "cniVersion": config::VERSION,
        "interfaces": [{ "name": host_link(uid) }, { "name": POD_LINK, "sandbox": attachment.netns }],
        "ips": attachment.addresses.iter().map(ip_entry).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[tokio::test]
    async fn plugins_run_in_order_and_are_undone_in_reverse() {
        let dir = tempfile::tempdir().unwrap();
        let conf_dir = dir.path().join("net.d");
        let bin_dir = dir.path().join("bin");
        let log = dir.path().join("log");
        let cni =
            Cni::new(CniSettings { chaining: true, conf_dir: conf_dir.clone(), bin_dir: bin_dir.clone() }, dir.path());
        let pod =
            Pod::from(json!({ "metadata": { "uid": "u", "annotations": { "kubernetes.io/egress-bandwidth": "1M" } } }));
        cni.install();
        fs::write(conf_dir.join("05-flannel.conflist"), r#"{"plugins":[{"type":"flannel"}]}"#).unwrap();
        assert!(cni.begin(&pod).unwrap().is_none());

        let record = format!("echo \"$CNI_COMMAND ${{0##*/}} $(cat)\" >> {}", log.display());
        for (name, rest) in [
            ("multus", "exec $CNI_PATH/mesh < /dev/null"),
            ("second", "echo {}"),
            ("broken", r#"echo '{"msg":"no"}'; exit 1"#),
        ] {
            fs::write(bin_dir.join(name), format!("#!/bin/sh\n{record}\n{rest}\n")).unwrap();
            fs::set_permissions(bin_dir.join(name), fs::Permissions::from_mode(0o755)).unwrap();
        }
        let configure = |first: &str, last: &str| {
            let plugins = json!([{ "type": first }, { "type": last, "capabilities": { "bandwidth": true } }]);
            fs::write(
                conf_dir.join("10-mesh.conflist"),
                json!({ "name": "mesh", "cniVersion": "1.0.0", "plugins": plugins }).to_string(),
            )
        };
        let attachment = Attachment { netns: dir.path().into(), addresses: vec![[10, 42, 0, 2].into()] };
        let add = |chain| cni.add("u", chain, dir.path().into(), Box::pin(std::future::ready(Ok(attachment.clone()))));
        configure("multus", "second").unwrap();
        let chain = cni.begin(&pod).unwrap().unwrap();
        assert!(cni.is_interrupted("u"));
        add(chain).await.unwrap();
        assert!(!cni.is_interrupted("u"));
        // DEL uses the list that the pod was added with.
        configure("mesh", "broken").unwrap();
        cni.delete("u").await.unwrap();
        let log = fs::read_to_string(log).unwrap();
        let calls: Vec<_> = log.lines().filter_map(|line| line.split_once(" {")).collect();
        assert_eq!(
            calls.iter().map(|(call, _)| *call).collect::<Vec<_>>(),
            ["ADD multus", "ADD second", "DEL second", "DEL multus"]
        );
        assert!(calls[1].1.contains("10.42.0.2/32") && calls[1].1.contains(r#""egressRate":1000000"#), "{log}");

        let error = add(cni.begin(&pod).unwrap().unwrap()).await.unwrap_err().to_string();
        assert!(error.ends_with("broken failed (ADD): no"), "{error}");
        cni.delete("u").await.unwrap();
        cni.forget("u").unwrap();
        assert_eq!(fs::read_dir(&cni.records).unwrap().count(), 0);
        fs::write(conf_dir.join("10-mesh.conflist"), "{").unwrap();
        assert!(cni.begin(&pod).unwrap_err().to_string().contains("10-mesh.conflist"));
    }
}
