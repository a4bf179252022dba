//! Runs CNI plugins together with the pod network. See <https://www.cni.dev/docs/spec/>.
//!
//! Mesh installs a configuration list whose only plugin, `mesh`, stands for the pod network. Other software
//! appends its plugins to that list, or delegates to it from its own. While the list is unchanged, no process is started.

mod config;

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use std::{fs, io};

use api::meta;
use api_json::{Value, json};
pub use config::CniSettings;
use futures::future::BoxFuture;
use net_pod::pod::{Attachment, POD_LINK, host_link};
use nix::sys::stat::Mode;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tracing::warn;

use crate::pods::checkpoint;

/// How long one plugin may run.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum bytes read from each output of a plugin.
const OUTPUT_BYTES: u64 = 1 << 20;

/// The extensions of the named pipes through which Mesh's plugin talks to the kubelet.
const PIPES: [&str; 2] = ["request", "response"];

/// Attaches a pod to the pod network.
type Attach<'a> = BoxFuture<'a, Result<Attachment, String>>;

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

    fn save(&self, uid: &str, chain: &Chain) -> Result<(), String> {
        let saved = serde_json::to_vec(chain)
            .map_err(io::Error::from)
            .and_then(|json| checkpoint::write(&self.path(uid, "json"), &json));
        saved.map_err(|error| format!("{}: {error}", self.records.display()))
    }

    fn load(&self, uid: &str) -> Option<Chain> {
        serde_json::from_slice(&fs::read(self.path(uid, "json")).ok()?).ok()
    }

    /// Records the plugins that a pod needs, before it is attached. Returns `None` if it needs none.
    pub(crate) fn begin(&self, pod: &Value) -> Result<Option<Chain>, String> {
        let plugins = config::plugins(&self.settings, &self.records, pod)?;
        if plugins.iter().all(|plugin| plugin["type"] == config::OWN) {
            return Ok(None);
        }
        let (namespace, name, uid) = (meta::namespace(pod), meta::name(pod), meta::uid(pod));
        let arguments = format!(
            "IgnoreUnknown=1;K8S_POD_NAMESPACE={namespace};K8S_POD_NAME={name};K8S_POD_UID={uid};K8S_POD_INFRA_CONTAINER_ID={uid}"
        );
        let chain = Chain { plugins, arguments, netns: PathBuf::new(), result: None };
        self.save(uid, &chain).map(|()| Some(chain))
    }

    /// Runs `ADD` of each plugin. `attach` is the work of Mesh's own. After an error, the caller must call [`Self::delete`].
    pub(crate) async fn add(
        &self,
        uid: &str,
        mut chain: Chain,
        netns: PathBuf,
        attach: Attach<'_>,
    ) -> Result<Attachment, String> {
        chain.netns = netns;
        self.save(uid, &chain)?;
        let (first, rest) = chain.plugins.split_first().ok_or("the list has no plugins")?;
        let (attachment, mut result) = match first["type"] == config::OWN {
            true => attach.await.map(|attachment| (attachment.clone(), own_result(uid, &attachment)))?,
            false => self.add_delegating(uid, &chain, first, attach).await?,
        };
        for plugin in rest {
            result = self.run("ADD", uid, &chain, plugin, Some(&result)).await?;
        }
        self.save(uid, &Chain { result: Some(result), ..chain }).map(|()| attachment)
    }

    /// Runs a plugin that calls Mesh's. Multus checks that the interface does not exist before that call, so the pod is
    /// attached only when Mesh's plugin requests it through a named pipe.
    async fn add_delegating(
        &self,
        uid: &str,
        chain: &Chain,
        plugin: &Value,
        attach: Attach<'_>,
    ) -> Result<(Attachment, Value), String> {
        let [request, response] = PIPES.map(|extension| self.path(uid, extension));
        let opened = || {
            [&request, &response]
                .into_iter()
                .try_for_each(|path| nix::unistd::mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR))?;
            let mut options = pipe::OpenOptions::new();
            Ok::<_, io::Error>((options.read_write(true).open_receiver(&request)?, options.open_sender(&response)?))
        };
        let failed = |error: io::Error| format!("{}: {error}", request.display());
        let (mut requests, mut responses) = opened().map_err(failed)?;
        let mut running = std::pin::pin!(self.run("ADD", uid, chain, plugin, None));
        tokio::select! {
            ended = &mut running => return Err(ended.err().unwrap_or(format!("CNI plugin {} did not delegate to mesh", plugin["type"]))),
            requested = requests.read_u8() => requested.map_err(failed)?,
        };
        let attachment = attach.await?;
        responses.write_all(format!("{}\n", own_result(uid, &attachment)).as_bytes()).await.map_err(failed)?;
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
    pub(crate) async fn delete(&self, uid: &str) -> Result<(), String> {
        let Some(chain) = self.load(uid) else { return Ok(()) };
        // A plugin that was uninstalled must not keep the pod from being deleted.
        let installed = chain
            .plugins
            .iter()
            .rev()
            .filter(|plugin| plugin["type"] != config::OWN && self.executable(plugin).exists());
        for plugin in installed.collect::<Vec<_>>() {
            match self.run("DEL", uid, &chain, plugin, chain.result.as_ref()).await {
                Err(error) if chain.result.is_some() && chain.netns.exists() => return Err(error),
                // Plugins often fail to undo what they never did.
                Err(error) => warn!(error, pod = uid, "failed to clean up after a CNI plugin"),
                Ok(_) => {}
            }
        }
        // Until the network is removed too, the pod must not count as attached.
        self.save(uid, &Chain { plugins: Vec::new(), result: None, ..chain })
    }

    /// Removes a pod's record.
    pub(crate) fn forget(&self, uid: &str) -> Result<(), String> {
        let remove = |extension| match fs::remove_file(self.path(uid, extension)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.to_string()),
            _ => Ok(()),
        };
        PIPES.into_iter().chain(["json"]).try_for_each(remove)
    }

    fn executable(&self, plugin: &Value) -> PathBuf {
        self.settings
            .bin_dir
            .join(Path::new(plugin["type"].as_str().unwrap_or_default()).file_name().unwrap_or_default())
    }

    async fn run(
        &self,
        verb: &str,
        uid: &str,
        chain: &Chain,
        plugin: &Value,
        previous: Option<&Value>,
    ) -> Result<Value, String> {
        let (mut input, executable) = (plugin.clone(), self.executable(plugin));
        if let Some(previous) = previous {
            input["prevResult"] = previous.clone();
            input["prevResult"]["cniVersion"] = plugin["cniVersion"].clone();
        }
        let mut command = tokio::process::Command::new(&executable);
        command.envs([
            ("CNI_COMMAND", verb),
            ("CNI_CONTAINERID", uid),
            ("CNI_IFNAME", POD_LINK),
            ("CNI_ARGS", &chain.arguments),
        ]);
        command
            .env("CNI_NETNS", if chain.netns.exists() { &chain.netns } else { Path::new("") })
            .env("CNI_PATH", &self.settings.bin_dir);
        command.env("MESH_CNI_DIR", &self.records);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let running = async {
            let mut child = command.spawn()?;
            let stdin = child.stdin.take();
            // A plugin may exit without reading its input.
            let writing = async { stdin?.write_all(input.to_string().as_bytes()).await.ok() };
            let (_, output, errors) = tokio::join!(writing, read(child.stdout.take()), read(child.stderr.take()));
            Ok::<_, io::Error>((child.wait().await?, output, errors))
        };
        let failed = |why: &str| format!("CNI plugin {} failed ({verb}): {:.500}", executable.display(), why.trim());
        let ended = tokio::time::timeout(TIMEOUT, running).await.unwrap_or_else(|late| Err(late.into()));
        let (status, output, errors) = ended.map_err(|error| failed(&error.to_string()))?;
        let result: Value = serde_json::from_str(&output).unwrap_or_default();
        match (status.success(), result["msg"].as_str()) {
            (true, _) if result.is_object() || verb == "DEL" => Ok(result),
            (true, _) => Err(failed("it printed no result")),
            (false, Some(message)) => {
                Err(failed(&format!("{message} {}", result["details"].as_str().unwrap_or_default())))
            }
            (false, None) => Err(failed(&format!("{status}: {errors}"))),
        }
    }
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
fn own_result(uid: &str, attachment: &Attachment) -> Value {
    let address = |address: &std::net::IpAddr| {
        let (bits, version) = if address.is_ipv4() { (32, "4") } else { (128, "6") };
        json!({ "interface": 1, "address": format!("{address}/{bits}"), "version": version })
    };
    json!({
        "cniVersion": config::VERSION,
        "interfaces": [{ "name": host_link(uid) }, { "name": POD_LINK, "sandbox": attachment.netns }],
        "ips": attachment.addresses.iter().map(address).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[tokio::test]
    async fn plugins_run_in_order_and_are_undone_in_reverse() {
        let dir = tempfile::tempdir().unwrap();
        let (conf_dir, bin_dir, log) = (dir.path().join("net.d"), dir.path().join("bin"), dir.path().join("log"));
        let cni =
            Cni::new(CniSettings { chaining: true, conf_dir: conf_dir.clone(), bin_dir: bin_dir.clone() }, dir.path());
        let pod = json!({ "metadata": { "uid": "u", "annotations": { "kubernetes.io/egress-bandwidth": "1M" } } });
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

        let error = add(cni.begin(&pod).unwrap().unwrap()).await.unwrap_err();
        assert!(error.ends_with("broken failed (ADD): no"), "{error}");
        cni.delete("u").await.unwrap();
        cni.forget("u").unwrap();
        assert_eq!(fs::read_dir(&cni.records).unwrap().count(), 0);
        fs::write(conf_dir.join("10-mesh.conflist"), "{").unwrap();
        assert!(cni.begin(&pod).unwrap_err().contains("10-mesh.conflist"));
    }
}
