//! Backs up to a real S3 server, and recovers from the loss of every machine.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use cluster::{Program, eventually, step};
use testkit::s3::{ACCESS_KEY_ID, S3Server, SECRET_ACCESS_KEY};

use super::faults::{add_ballast, is_intact};
use super::{LIMIT, Site};

fn configure(site: &Site, url: &str, secret: &str) -> Result<()> {
    let data = serde_json::json!({ "s3-url": url, "s3-access-key-id": ACCESS_KEY_ID, "s3-secret-access-key": format!("{secret}\n") });
    let metadata = serde_json::json!({ "name": "mesh-backup", "namespace": "kube-system" });
    let object = serde_json::json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": data });
    site.kubectl().prints("apply -f -", &object.to_string(), &[]).map(drop)
}

fn set_rate(site: &Site, rate: &str) -> Result<()> {
    let patch = serde_json::json!({ "stringData": { "rate-limit": rate } });
    site.run(&format!("-n kube-system patch secret mesh-backup -p '{patch}'")).map(drop)
}

/// Starts a command for a counter's volume, and returns once its node is working on it.
fn begin(site: &Site, name: &str, command: &str) -> Result<()> {
    let has_started = site.watch_work(name)?;
    let mut running = site.mesh(&format!("volume {command} data-{name}-0")).spawn()?;
    let started = eventually(command, LIMIT, || has_started().then_some(()).context("it has not started"));
    running.kill()?;
    running.wait()?;
    started
}

/// Kills the server while `a` is being restored and `b` is being backed up.
fn kill_during_transfers(site: &Site, server: &mut Option<S3Server>) -> Result<()> {
    let before = site.count("a")?;
    fs::copy(site.dir("a")?.join("ballast"), site.dir("b")?.join("ballast"))?;
    set_rate(site, "512Ki")?;
    begin(site, "a", "restore --force --to node-1")?;
    begin(site, "b", "backup")?;
    *server = None;
    set_rate(site, "0")?;

    // Both transfers wait for the server. The backup continues once it is back.
    site.mesh("volume cancel data-a-0").run()?.prints(&["cancelled"])?;
    site.mesh("volume restore data-a-0 --force").run()?.fails_with(&["cannot reach the S3 server"])?;
    ensure!(!site.volumes_dir("node-1").join(".set-aside").exists(), "a partial copy replaced the volume");
    is_intact(site, before)
}

fn with_credentials(program: Program, secret: &str) -> Program {
    program.env("AWS_ACCESS_KEY_ID", ACCESS_KEY_ID).env("AWS_SECRET_ACCESS_KEY", secret).env("NO_PROXY", "*")
}

fn total_loss(site: &Site, url: &str) -> Result<()> {
    let key = site.mesh("backup key").run()?.stdout;
    let root = site.sandbox.root();
    // Windows PowerShell saves the key like this.
    fs::write(
        root.join("key"),
        format!("\u{feff}{}\r\n", key.trim()).encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>(),
    )?;
    fs::write(root.join("wrong"), format!("{}{}", &key.trim()[..key.trim().len() - 8], "0".repeat(8)))?;
    site.mesh("backup now").run()?.prints(&["cluster state: saved backup", "on S3"])?;
    // This backup is newer than the cluster's, whose record therefore does not list it.
    site.run("exec a-0 -- sh -c 'echo late > /data/late'")?;
    site.mesh("volume backup data-a-0").run()?.prints(&["on S3"])?;
    for node in site.sandbox.names() {
        site.sandbox.dev(&format!("kill {node}"))?;
        fs::remove_dir_all(site.sandbox.node_dir(&node).join("data"))?;
    }
    let address = site.sandbox.address("node-1")?;
    let restore = |key: &str, secret: &str| {
        let command =
            site.mesh(&format!("restore {url} --name node-1 --advertise {address}")).arg("--recovery-key-file");
        with_credentials(command.arg(root.join(key)), secret).run()
    };
    restore("wrong", SECRET_ACCESS_KEY)?.fails_with(&["the recovery key is wrong"])?;
    restore("key", "wrong")?.fails_with(&["check the access key, the secret key"])?;
    restore("key", SECRET_ACCESS_KEY)?.prints(&["only member"])?;
    site.sandbox.dev("start node-1")?;
    site.becomes("exec a-0 -- cat /data/late", &["late"])?;
    site.becomes("exec b-0 -- cat /data/log", &["1\n2\n"])?;
    eventually("backups continue", LIMIT, || site.mesh("volume backup data-a-0").run()?.prints(&["on S3"]))?;
    ensure!(site.mesh("backup key").run()?.stdout == key);

    site.mesh("volume backups data-a-0").run()?.prints(&["Repository on S3, read-only"])?;
    site.mesh("backup adopt").run()?.prints(&["adopted repositories"])?;
    site.mesh("volume backups data-a-0").run()?.prints(&["!read-only"])?;

    // The bucket now has the state of two incarnations.
    site.mesh("backup now").run()?.prints(&["on S3"])?;
    restore("key", SECRET_ACCESS_KEY)?.fails_with(&["--backup ID", "the original", "a restored copy"])?;
    Ok(())
}

#[test]
fn cluster_and_volumes_come_back_from_s3() {
    let site = Site::start("s3", 2).unwrap();
    let host = format!("{}.1", site.sandbox.address("node-1").unwrap().rsplit_once('.').unwrap().0).parse().unwrap();
    let start = || S3Server::start(&site.sandbox.root().join("s3"), host);
    let mut server = Some(start().unwrap());
    let url = format!("{}/home/lab", server.as_ref().unwrap().url());
    for (name, away) in [("a", "node-2"), ("b", "node-1")] {
        site.run(&format!("cordon {away}")).unwrap();
        site.counter(name, "local.mesh.dev/backup: s3").unwrap();
        site.run(&format!("uncordon {away}")).unwrap();
    }
    let back_up = || site.mesh("volume backup data-a-0").run();
    step("each mistake in the settings has a clear error", || {
        back_up()?.fails_with(&["S3 is not configured"])?;
        ensure!(configure(&site, "s3://bucket", "x").is_err_and(|error| error.to_string().contains("data[s3-url]")));
        site.kubectl().fails_with(
            "annotate pvc data-a-0 local.mesh.dev/keep-last=all",
            "",
            &["must be a number from 1 to 100"],
        )?;
        configure(&site, &url, "wrong")?;
        back_up()?.fails_with(&["403", "check the access key, the secret key"])?;
        site.mesh("status").run()?.prints(&["default/data-a-0: the last backup to S3 failed"]).map(drop)
    });
    step("nothing is lost if the server dies during a backup or a restore", || {
        configure(&site, &url, SECRET_ACCESS_KEY)?;
        add_ballast(&site)?;
        back_up()?.prints(&["saved backup", "on S3"])?;
        site.mesh("volume backup data-b-0").run()?.prints(&["on S3"])?;
        kill_during_transfers(&site, &mut server)?;
        server = Some(start()?);
        for claim in ["data-a-0", "data-b-0"] {
            eventually("a backup", LIMIT, || site.mesh(&format!("volume backup {claim}")).run()?.prints(&["on S3"]))?;
        }
        site.mesh("volume verify data-b-0").run()?.prints(&["are intact"]).map(drop)
    });
    step("restic reads the repository with the recovery key alone", || {
        eventually("a reminder", LIMIT, || {
            site.mesh("status").run()?.prints(&["save the output of `mesh backup key`"])
        })?;
        let volume = site.volume("a")?;
        let key = site.mesh("backup key").run()?.stdout;
        let repository = volume["repositories"][0].as_str().context("no repository")?;
        let restic = Program::new(
            Path::new("restic"),
            &format!("--no-cache --no-lock --repo {repository} dump latest /data/log"),
        );
        with_credentials(restic, SECRET_ACCESS_KEY)
            .env("RESTIC_PASSWORD", key.trim())
            .run()?
            .prints(&["1\n2\n"])
            .map(drop)
    });
    step("one command restores the cluster and its volumes", || total_loss(&site, &url));
}
