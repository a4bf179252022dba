//! Measures backups and moves of a local volume, on three nodes with SeaweedFS as the S3 server.

mod databases;
pub(crate) mod failover;

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use cluster::{Sandbox, eventually};
use serde_json::Value;
use testkit::s3::{ACCESS_KEY_ID, S3Server, SECRET_ACCESS_KEY};

pub(crate) use self::databases::run as databases;
use crate::lab::Lab;
use crate::node::{self, QUORUM_LIMIT};
use crate::row::Measurement;
use crate::sandbox::{self, SandboxExt, node_name};
use crate::{output_of, process};

/// A Deployment that runs `SCRIPT` with a volume.
const OBJECTS: &str = include_str!("volumes.yaml");

const IMAGE: &str = "mesh.test/databases:1";

const MIB: u64 = 1 << 20;

/// A cluster with one volume.
struct Setup {
    sandbox: Sandbox,
    server: S3Server,
    dir: PathBuf,
}

impl Setup {
    /// Runs a benchmark on a new cluster whose pod runs `script`.
    fn with(
        lab: &Lab,
        script: &str,
        rate_limit: &str,
        run: impl FnOnce(&Self) -> Result<Measurement>,
    ) -> Result<Measurement> {
        let sandbox = sandbox::start("bench-volume", "--nodes 3")?;
        let dir = lab.programs.dir.join("volumes");
        node::remove_dir(&dir)?;

        // The nodes have their own network namespaces, so the server listens on the host's end of their bridge.
        let host =
            format!("{}.1", sandbox.address("node-1")?.rsplit_once('.').context("no IPv4 address")?.0).parse()?;
        let server = S3Server::start(&dir.join("s3"), host).context("cannot run `weed`")?;

        let setup = Self { sandbox, server, dir: dir.clone() };
        let result = setup.deploy(script, rate_limit).and_then(|()| run(&setup));

        drop(setup);
        node::remove_dir(&dir).and(result)
    }

    fn deploy(&self, script: &str, rate_limit: &str) -> Result<()> {
        import_databases(&self.sandbox)?;
        let settings = [
            ("s3-url", &*self.server.url()),
            ("s3-access-key-id", ACCESS_KEY_ID),
            ("s3-secret-access-key", SECRET_ACCESS_KEY),
            ("rate-limit", rate_limit),
        ]
        .map(|(key, value)| format!("--from-literal={key}={value}"));
        let create = ["-n", "kube-system", "create", "secret", "generic", "mesh-backup"];
        self.sandbox.run_kubectl(&create.into_iter().chain(settings.iter().map(String::as_str)).collect::<Vec<_>>())?;
        self.sandbox.deploy(&OBJECTS.replace("SCRIPT", script))?;
        eventually("the volume is in use", QUORUM_LIMIT, || {
            ensure!(volume(&self.sandbox)?["usage"]["isMissing"] == false, "the volume is not in use");
            Ok(())
        })
    }

    /// Takes a backup, and returns its duration in seconds.
    fn back_up(&self) -> Result<f64> {
        self.sandbox.run_kubectl(&["annotate", "--overwrite", "pvc", "data", "local.mesh.dev/backup=s3"])?;
        seconds(|| self.sandbox.run_mesh("node-1", "volume backup data"))
    }

    /// Waits for the verification that follows a first backup.
    fn wait_until_idle(&self) -> Result<()> {
        eventually("the verification", QUORUM_LIMIT * 10, || {
            ensure!(volume(&self.sandbox)?["targets"][0]["verifiedAt"].is_i64(), "not verified");
            Ok(())
        })
    }

    fn term(&self) -> Result<u64> {
        serde_json::from_str::<Value>(&self.sandbox.run_mesh("node-1", "status -o json")?)?["term"]
            .as_u64()
            .context("no term")
    }

    fn restic(&self, repository: &str, password: &str) -> Command {
        let mut command = Command::new("restic");
        command
            .args(["--repo", repository, "--cache-dir"])
            .arg(self.dir.join("cache"))
            .env("RESTIC_PASSWORD", password.trim());
        command
            .env("AWS_ACCESS_KEY_ID", ACCESS_KEY_ID)
            .env("AWS_SECRET_ACCESS_KEY", SECRET_ACCESS_KEY)
            .env("NO_PROXY", "*");
        command
    }
}

fn import_databases(sandbox: &Sandbox) -> Result<()> {
    sandbox.import("databases", testkit::databases::image(IMAGE)?)
}

/// Returns the status of the only claimed volume.
fn volume(sandbox: &Sandbox) -> Result<Value> {
    let volumes: Vec<Value> = serde_json::from_str(&sandbox.run_mesh("node-1", "volume list -o json")?)?;
    volumes.into_iter().find(|volume| volume["unclaimed"].is_null()).context("there is no volume")
}

/// Returns the number of the volume's node, and the volume's directory.
fn locate(sandbox: &Sandbox) -> Result<(usize, PathBuf)> {
    let volume = volume(sandbox)?;
    let node = volume["node"].as_str().and_then(|name| name.strip_prefix("node-")).context("no node")?.parse()?;
    Ok((node, sandbox.data_dir(&node_name(node)).join("volumes").join(volume["handle"].as_str().context("no handle")?)))
}

fn seconds<T>(run: impl FnOnce() -> Result<T>) -> Result<f64> {
    let started = Instant::now();
    run().map(|_| started.elapsed().as_secs_f64())
}

/// Writes files of random bytes, and syncs them.
fn fill(dir: &Path, prefix: &str, count: u64, bytes: u64) -> Result<()> {
    let random = File::open("/dev/urandom")?;
    for index in 0..count {
        let mut file = File::create(dir.join(format!("{prefix}{index}")))?;
        io::copy(&mut (&random).take(bytes), &mut file)?;
        std::os::unix::fs::fchown(&file, Some(999), None)?;
    }
    output_of(&mut Command::new("sync")).map(drop)
}

/// Backs up 1 GiB in 8,000 files with Mesh and with restic, and again after 5% has changed.
pub(crate) fn against_restic(lab: &mut Lab) -> Result<Measurement> {
    Setup::with(lab, "sleep 1000000", "0", |setup| {
        let dir = locate(&setup.sandbox)?.1;
        let term = setup.term()?;
        let repository = format!("s3:{}/restic", setup.server.url());
        let restic = |arguments: &[&str]| seconds(|| output_of(setup.restic(&repository, "password").args(arguments)));
        restic(&["init"])?;
        let mut times = Vec::new();
        for (small, large) in [(8000, 48), (400, 2)] {
            fill(&dir, "small", small, 32 << 10)?;
            fill(&dir, "large", large, 16 * MIB)?;
            let theirs = restic(&["backup", &dir.to_string_lossy()])?;
            output_of(&mut Command::new("sync"))?;
            times.push((setup.back_up()?, theirs));
            setup.wait_until_idle()?;
        }
        let [(first, first_restic), (next, next_restic)] = times[..] else { unreachable!("there are two rounds") };
        let note = format!(
            "first {first:.1} s, restic {first_restic:.1} s; incremental {next:.1} s, restic {next_restic:.1} s; {} elections",
            setup.term()? - term
        );
        Ok(Measurement { value: (first / first_restic).max(next / next_restic), note, ..Measurement::default() })
    })
}

/// Moves 5 GiB, of which the pod keeps changing one file of 128 MiB, and reports the longest gap between its writes.
pub(crate) fn downtime(lab: &mut Lab) -> Result<Measurement> {
    let script = "while usleep 50000; do cat /proc/uptime >> /data/times; dd if=/dev/urandom of=/data/f0 bs=4k count=1 \
                  seek=$RANDOM conv=notrunc 2> /dev/null; done";
    Setup::with(lab, script, "64Mi", |setup| {
        fill(&locate(&setup.sandbox)?.1, "f", 40, 128 * MIB)?;
        let term = setup.term()?;
        let before = fs::read_to_string(locate(&setup.sandbox)?.1.join("times"))?.lines().count();
        let total = seconds(|| setup.sandbox.run_mesh("node-1", "volume move data"))?;
        setup.sandbox.run_kubectl(&["rollout", "status", "deployment/writer"])?;
        let read = |path: &Path| Ok::<_, anyhow::Error>(fs::read_to_string(path.join("times"))?);
        let (dir, moved) = locate(&setup.sandbox).and_then(|(_, dir)| Ok((dir.clone(), read(&dir)?.len())))?;
        let text = eventually("a write after the move", QUORUM_LIMIT, || {
            read(&dir).and_then(|text| Some(text).filter(|text| text.len() > moved).context("no new write"))
        })?;
        let times: Vec<f64> =
            text.lines().skip(before).filter_map(|line| line.split(' ').next()?.parse().ok()).collect();
        let value = times.windows(2).map(|pair| pair[1] - pair[0]).fold(0.0, f64::max);
        Ok(Measurement {
            value,
            note: format!("the move took {total:.0} s; {} elections", setup.term()? - term),
            ..Measurement::default()
        })
    })
}

/// Backs up a million distinct files twice, and reports the largest growth of the node's resident memory.
pub(crate) fn memory(lab: &mut Lab) -> Result<Measurement> {
    Setup::with(lab, "sleep 1000000", "64Mi", |setup| {
        let (node, dir) = locate(&setup.sandbox)?;
        for outer in 0..1000 {
            fs::create_dir(dir.join(outer.to_string()))?;
            (0..1000)
                .try_for_each(|inner| fs::write(dir.join(format!("{outer}/{inner}")), format!("{outer} {inner}")))?;
        }
        output_of(&mut Command::new("sync"))?;
        // A busy volume this large needs a longer `max-pause`.
        // awaited: a quiet volume, which it is two seconds after its last write
        std::thread::sleep(std::time::Duration::from_secs(3));
        let pid = setup.sandbox.pid(&node_name(node), "mesh")?;
        let mib = |field: &str| process::counter(pid, "status", field).map(|kib| kib / 1024.0);
        let idle = mib("VmRSS:")?;
        let mut peaks = Vec::new();
        for _ in 0..2 {
            process::reset_peak_memory(pid)?;
            let took = setup.back_up()?;
            peaks.push((mib("VmHWM:")? - idle, took));
            setup.wait_until_idle()?;
            peaks.push((mib("VmHWM:")? - idle, 0.0));
        }
        let [(first, first_took), (verify, _), (next, next_took), _] = peaks[..] else {
            unreachable!("there are two rounds")
        };
        let note = format!(
            "first {first:.0} MiB in {first_took:.0} s, with verification {verify:.0} MiB; next {next:.0} MiB in {next_took:.0} s"
        );
        Ok(Measurement { value: first.max(next), note, ..Measurement::default() })
    })
}
