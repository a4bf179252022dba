//! A private image registry: Debian's `docker-registry` on a node's loopback interface, where TLS is not required.
//! Images are written directly to its storage, which avoids a push client.

mod counting;
mod tokens;

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, anyhow};
pub use counting::{CountingRegistry, RequestCounts};
use nix::sched::{CloneFlags, setns};
use serde_json::Value;
use testkit::image::Image;
use tokens::TokenServer;

use crate::Program;

/// The registry's user, password and password hash.
const USER: &str = "mesh";
const PASSWORD: &str = "open-sesame";
const PASSWORD_HASH: &str = "$2y$05$abcdefghijklmnopqrstuutXu9KzOt.1yBoZUeFWoT/914/JfszCO";

/// The node-local addresses of the basic-auth registry and the token-auth registry.
const ADDRESS: &str = "127.0.0.1:5000";
const ADDRESS_WITH_TOKENS: &str = "127.0.0.1:5002";

/// A running registry. It is stopped on drop.
#[derive(Debug)]
pub struct Registry {
    dir: PathBuf,
    address: &'static str,
    process: Child,
    tokens: Option<TokenServer>,
}

impl Registry {
    /// Starts a basic-auth registry in a node's network namespace. It takes a moment to start listening.
    ///
    /// # Errors
    /// Fails if it cannot be spawned.
    pub fn start(dir: &Path, namespace: &str) -> Result<Self> {
        let dir = dir.join("registry");
        fs::create_dir_all(&dir)?;
        fs::write(dir.join("users"), format!("{USER}:{PASSWORD_HASH}\n"))?;
        let auth = format!("{{htpasswd: {{realm: test, path: {}/users}}}}", dir.display());
        let process = serve(&dir, namespace, ADDRESS, &auth)?;
        Ok(Self { dir, address: ADDRESS, process, tokens: None })
    }

    /// Starts a registry that redirects clients to a token server, which checks the password.
    ///
    /// # Errors
    /// See [`Registry::start`].
    pub fn start_with_tokens(dir: &Path, namespace: &str) -> Result<Self> {
        let dir = dir.join("registry-with-tokens");
        fs::create_dir_all(&dir)?;
        let tokens = TokenServer::start(namespace, USER, PASSWORD)?;
        let bundle = dir.join("tokens.pem");
        fs::write(&bundle, tokens.certificate())?;
        let auth = TokenServer::settings(&bundle.display().to_string());
        let process = serve(&dir, namespace, ADDRESS_WITH_TOKENS, &auth)?;
        Ok(Self { dir, address: ADDRESS_WITH_TOKENS, process, tokens: Some(tokens) })
    }

    /// Returns the scopes that the token server has issued tokens for.
    pub fn issued_scopes(&self) -> Vec<String> {
        self.tokens.as_ref().map(TokenServer::issued).unwrap_or_default()
    }

    /// Returns the server, user and password for `kubectl create secret docker-registry`.
    pub fn credentials(&self) -> [&'static str; 3] {
        [self.address, USER, PASSWORD]
    }

    /// Stores an image as `<address>/<repository>:<tag>`.
    ///
    /// # Errors
    /// Fails if the registry's directory cannot be written.
    pub fn put(&self, repository: &str, tag: &str, image: Image) -> Result<()> {
        let (blobs, manifest) = unpack(&self.dir, image)?;
        let root = self.dir.join("data/docker/registry/v2");
        let whose = format!("repositories/{repository}");
        for blob in fs::read_dir(blobs)? {
            let blob = blob?;
            let digest = blob.file_name().to_string_lossy().into_owned();
            write(&root.join(format!("blobs/sha256/{}/{digest}/data", &digest[..2])), &fs::read(blob.path())?)?;
            write(&root.join(format!("{whose}/_layers/sha256/{digest}/link")), format!("sha256:{digest}").as_bytes())?;
        }
        let links = [
            format!("revisions/sha256/{manifest}"),
            format!("tags/{tag}/current"),
            format!("tags/{tag}/index/sha256/{manifest}"),
        ];
        links.iter().try_for_each(|link| {
            write(&root.join(format!("{whose}/_manifests/{link}/link")), format!("sha256:{manifest}").as_bytes())
        })
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Writes an image as an OCI layout in `dir`. Returns the directory of its blobs and the manifest's file name.
fn unpack(dir: &Path, image: Image) -> Result<(PathBuf, String)> {
    let layout = dir.join("layout");
    let archive = dir.join("image.tar");
    fs::create_dir_all(&layout)?;
    image.write(&archive)?;
    Program::new(Path::new("tar"), "-xf").arg(&archive).arg("-C").arg(&layout).run()?.prints(&[])?;
    let index: Value = serde_json::from_slice(&fs::read(layout.join("index.json"))?)?;
    let manifest = index["manifests"][0]["digest"].as_str().context("no manifest digest")?.replace("sha256:", "");
    Ok((layout.join("blobs/sha256"), manifest))
}

/// Binds a listener on a dedicated thread, because a thread stays in the network namespace it enters.
fn listen(namespace: &str, address: &'static str) -> Result<TcpListener> {
    let namespace = fs::File::open(format!("/run/netns/{namespace}"))?;
    let bound = std::thread::spawn(move || -> Result<TcpListener> {
        setns(&namespace, CloneFlags::CLONE_NEWNET)?;
        Ok(TcpListener::bind(address)?)
    });
    bound
        .join()
        .map_err(|_| anyhow!("the binding thread panicked"))?
        .with_context(|| format!("cannot listen at {address}"))
}

/// Starts the registry. `auth` is the `auth` section of its configuration.
fn serve(dir: &Path, namespace: &str, address: &str, auth: &str) -> Result<Child> {
    let at = dir.display();
    let config = format!(
        "version: 0.1\nlog: {{level: error}}\nstorage: {{filesystem: {{rootdirectory: {at}/data}}}}\n\
         http: {{addr: {address}}}\nauth: {auth}\n"
    );
    fs::write(dir.join("config.yml"), config)?;
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/run/netns/{namespace}")).args(["docker-registry", "serve"]);
    let process = command.arg(dir.join("config.yml")).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    process.context("cannot start docker-registry")
}

fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    fs::create_dir_all(path.parent().context("the path has a parent")?)?;
    Ok(fs::write(path, bytes)?)
}
