//! Follows the manual's procedure for a lost laptop and a lost voter, and tries the old credentials after each command.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster::{Cluster, Kubectl, Launch, Node, Program, Session, clients, commands, eventually, mesh, step};
use serde_json::{Value, json};

/// The general timeout, for a busy machine.
const LIMIT: Duration = Duration::from_secs(60);

/// The kubeconfigs that `mesh revoke ann --issued` ends.
const OF_LAPTOP: &[&str] = &["ann", "ann-tab", "bob", "eve", "eve-tab", "signed"];

/// The kubeconfigs that only the rotation ends.
const OF_OTHERS: &[&str] = &["root", "root-tab", "robot", "robot-tab"];

#[test]
fn old_credentials_obtain_no_new_ones() {
    let mut lab = Lab { cluster: Cluster::start(3).unwrap() };
    lab.cluster.grow().unwrap();

    step("administrators issue credentials", || issue(&lab));
    step("a session acts and is audited as its owner", || sessions(&lab));
    step("a revocation lists what the user issued", || list(&lab));
    step("the procedure", || procedure(&mut lab));
    step("every node works with the new keys", || recovered(&mut lab));
}

/// A cluster, and named kubeconfigs for its first node.
struct Lab {
    cluster: Cluster,
}

impl Lab {
    fn file(&self, name: &str) -> PathBuf {
        self.cluster.root().join(format!("{name}.kubeconfig"))
    }

    fn kubectl(&self, name: &str) -> Kubectl {
        Kubectl::new(&clients()[clients().len() - 1], self.cluster.root(), self.file(name))
    }

    fn mesh(&self, name: &str, arguments: &str) -> Program {
        Program::new(mesh(), arguments).arg("--kubeconfig").arg(self.file(name))
    }

    fn local(&self, arguments: &str) -> Program {
        self.cluster.nodes[0].command(arguments)
    }

    /// Makes all kubeconfigs trust the current CAs, so that a rejection always comes from the server.
    fn trust_server(&self) -> Result<()> {
        let config: Value = serde_json::from_str(&self.local("kubeconfig -o json").run()?.prints(&[])?)?;
        let bundle = config["clusters"][0]["cluster"]["certificate-authority-data"].as_str().context("no CA")?;
        fs::write(self.cluster.root().join("ca.pem"), STANDARD.decode(bundle)?)?;

        self.save("control", &config["users"][0]["user"])?;
        self.mesh("control", "kubeconfig").run()?.prints(&[]).map(drop)
    }

    fn save(&self, name: &str, user: &Value) -> Result<()> {
        let server = format!("https://{}", self.cluster.nodes[0].ports.api);
        let bundle = self.cluster.root().join("ca.pem");
        let config = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{ "name": "lab", "cluster": { "server": server, "certificate-authority": bundle } }],
            "users": [{ "name": name, "user": user }],
            "contexts": [{ "name": "lab", "context": { "cluster": "lab", "user": name } }],
            "current-context": "lab",
        });
        fs::write(self.file(name), config.to_string())?;
        eventually(name, LIMIT, || self.accepts(name))
    }

    fn save_certificate(&self, name: &str, command: Program) -> Result<()> {
        let config: Value = serde_json::from_str(&command.arg("-ojson").run()?.prints(&[])?)?;
        self.save(name, &config["users"][0]["user"])
    }

    fn save_token(&self, name: &str, command: Program) -> Result<()> {
        let output = command.run()?.prints(&[])?;
        self.save(name, &json!({ "token": output.trim().rsplit("#token=").next() }))
    }

    fn accepts(&self, name: &str) -> Result<()> {
        self.kubectl(name).prints("get --raw /api/v1/secrets", "", &["SecretList"]).map(drop)
    }

    fn rejects(&self, name: &str) -> Result<()> {
        for command in ["kubeconfig", "token create", "ui", "backup key"] {
            self.mesh(name, command).run()?.fails_with(&[])?;
        }
        self.kubectl(name).fails_with("create token robot", "", &[]).map(drop)
    }

    fn request_certificate(&self, requester: &str, name: &str) -> Result<rcgen::KeyPair> {
        let key = rcgen::KeyPair::generate()?;
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);

        let request = json!({
            "apiVersion": "certificates.k8s.io/v1",
            "kind": "CertificateSigningRequest",
            "metadata": { "name": name },
            "spec": {
                "signerName": "kubernetes.io/kube-apiserver-client",
                "usages": ["client auth"],
                "request": STANDARD.encode(params.serialize_request(&key)?.pem()?),
            },
        });
        self.kubectl(requester).prints("create -f -", &request.to_string(), &["created"])?;
        Ok(key)
    }
}

fn issue(lab: &Lab) -> Result<()> {
    let admin = lab.cluster.newest(0);
    for command in [
        "create secret generic mesh-hardening -n kube-system --from-literal profile=cis",
        "create serviceaccount robot",
        "create serviceaccount mesh-ui -n kube-system",
        "create clusterrolebinding ops --clusterrole cluster-admin --group ops --user signed --serviceaccount default:robot",
    ] {
        admin.becomes(command, &["created"], LIMIT)?;
    }

    lab.trust_server()?;
    lab.save_certificate("root", lab.local("kubeconfig"))?;
    lab.save_token("root-tab", lab.local("ui"))?;
    lab.save_certificate("ann", lab.local("kubeconfig --user ann --group ops"))?;
    lab.save_token("ann-tab", lab.mesh("ann", "ui"))?;
    lab.save_certificate("bob", lab.mesh("ann-tab", "kubeconfig --user bob --group ops"))?;
    lab.save_certificate("eve", lab.mesh("bob", "kubeconfig --user eve --group ops"))?;
    lab.save_token("eve-tab", lab.mesh("eve", "ui"))?;
    lab.save_token("robot", lab.kubectl("ann").program("create token robot"))?;
    lab.save_token("robot-tab", lab.mesh("robot", "ui"))?;
    lab.mesh("eve", "token create --worker").run()?.prints(&["mesh join"])?;

    lab.request_certificate("bob", "pending")?;
    let key = STANDARD.encode(lab.request_certificate("eve", "signed")?.serialize_pem());
    admin.prints("certificate approve signed", "", &[])?;
    let certificate = admin.becomes("get csr signed -o jsonpath={.status.certificate}", &["LS0t"], LIMIT)?;
    lab.save("signed", &json!({ "client-certificate-data": certificate, "client-key-data": key }))
}

fn sessions(lab: &Lab) -> Result<()> {
    for (tab, user) in [("ann-tab", " ann"), ("root-tab", "mesh:local:"), ("robot-tab", "default:robot")] {
        lab.kubectl(tab).prints("auth whoami", "", &[user])?;
    }
    lab.mesh("ann-tab", "ui").run()?.fails_with(&["cannot open another"])?;

    let search = || lab.mesh("root", "audit -o json kubeconfigs/bob --user ann").run()?.prints(&["SessionSHA256="]);
    eventually("the audit event", LIMIT, search).map(drop)
}

fn list(lab: &Lab) -> Result<()> {
    lab.local("revoke anne -o json").run()?.fails_with(&[
        "check the spelling",
        "have no owner",
        "no known credential",
    ])?;
    lab.kubectl("root").fails_with("get serviceaccount mesh-ui -n kube-system", "", &["NotFound"])?;

    let listed = ["still valid", " eve ", " signed ", "join-token", "session", "!kubernetes-admin"];
    lab.local("revoke").arg("--file").arg(lab.file("bob")).run()?.prints(&listed)?;
    lab.local("revoke bob -o json").run()?.prints(&["join-token", "!spelling"])?;
    lab.rejects("bob")?;
    lab.accepts("eve")?;

    let root = lab.kubectl("root");
    root.prints("certificate approve pending", "", &[])?;
    root.becomes("get csr pending", &["Failed", "!Issued"], LIMIT).map(drop)
}

fn procedure(lab: &mut Lab) -> Result<()> {
    lab.local("rotate now").run()?.fails_with(&["--force"])?;
    lab.mesh("root", "rotate now --force").run()?.fails_with(&["on a node"])?;

    // The lost voter also has the next keys of an unfinished rotation.
    lab.local("rotate begin").run()?.prints(&[])?;
    let next_key = lab.cluster.nodes[2].dir.join("cluster.key.next");
    let lost_key = eventually("n3 has the next key", LIMIT, || Ok(fs::read(&next_key)?))?;
    lab.cluster.nodes[2].kill9()?;

    let mut shell = shell(&lab.cluster)?;
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/security/lost-machine.md"))?;
    let mut valid = OF_OTHERS.to_vec();
    let mut ended = OF_LAPTOP.to_vec();

    for command in commands(&page) {
        let (code, output) = shell.run(&command.line, LIMIT)?;
        ensure!(code == 0, "`{}` exited with {code}: {output}", command.line);
        command.fits(&output)?;

        if command.line.starts_with("mesh remove") {
            sign_with_lost_disk(lab)?;
            lab.save_certificate("late", lab.mesh("disk", "kubeconfig"))?;
            valid.extend(["disk", "late"]);
        }
        if command.line.starts_with("mesh rotate") {
            lab.trust_server()?;
            ended.append(&mut valid);
        }

        ended.iter().try_for_each(|name| lab.rejects(name)).with_context(|| command.line.clone())?;
        valid.iter().try_for_each(|name| lab.accepts(name)).with_context(|| command.line.clone())?;
        lab.local("token list").run()?.prints(&["!workers"])?;
    }

    ensure!(ended.contains(&"disk"), "the page does not rotate the keys after the removal");
    ensure!(fs::read(lab.cluster.nodes[0].dir.join("cluster.key"))? != lost_key, "the lost disk has the cluster key");
    Ok(())
}

fn shell(cluster: &Cluster) -> Result<Session> {
    let bin = cluster.root().join("bin");
    fs::create_dir(&bin)?;
    symlink(mesh(), bin.join("mesh"))?;
    symlink(&clients()[clients().len() - 1].path, bin.join("kubectl"))?;

    Session::start(cluster.root(), &bin, false, &[("MESH_DATA_DIR", cluster.nodes[0].dir.display().to_string())])
}

/// Starts the removed voter as a cluster of its own, for a certificate that the real cluster has no record of.
fn sign_with_lost_disk(lab: &Lab) -> Result<()> {
    let mut lost = Node::new(lab.cluster.root(), "n3")?;
    lost.command("recover --yes-lose-data").run()?.prints(&[])?;
    lost.start(Launch::Up)?;
    lost.ready()?;

    lab.save_certificate("disk", lost.command("kubeconfig"))?;
    lost.stop()
}

fn recovered(lab: &mut Lab) -> Result<()> {
    lab.local("rotate status").run()?.prints(&["no rotation is in progress"])?;
    lab.save_token("new-robot", lab.kubectl("new").program("create token robot"))?;
    lab.save_token("new-tab", lab.mesh("new", "ui"))?;

    let cluster = &mut lab.cluster;
    Node::new(cluster.root(), "late")?
        .program(Launch::Join(&cluster.join_command), "")
        .run()?
        .fails_with(&["token"])?;

    let line = cluster.nodes[1].command("token create").run()?.prints(&["mesh join"])?;
    cluster.nodes[2] = Node::new(cluster.root(), "replacement")?;
    cluster.nodes[2].start(Launch::Join(line.trim()))?;

    cluster.nodes[0].stop()?;
    cluster.restart(0)?;
    cluster.settle()?;
    cluster.write_kubeconfigs()?;
    for node in 0..cluster.nodes.len() {
        cluster.newest(node).becomes("get namespaces", &["default"], LIMIT)?;
    }
    lab.rejects("disk")
}
