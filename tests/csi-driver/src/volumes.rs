//! Volumes as directories under `/data`, bind-mounted at the kubelet's paths. All calls are idempotent.

use std::fs;
use std::path::Path;
use std::time::Duration;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use tonic::Status;

use crate::note;
use crate::wire::{Empty, Grow, Grown, Publish, Stage, Statistics, Usage, VolumePath};

/// The kubelet's directory, as mounted by the manifest.
const KUBELET: &str = "/var/lib/kubelet";

/// Publishing blocks while this file exists.
const HOLD: &str = "/data/hold";

/// Fails while the file `/data/reject-CALL` exists.
fn check_rejected(call: &str) -> Result<(), Status> {
    if Path::new(&format!("/data/reject-{call}")).exists() {
        note(&format!("rejected {call}"));
        return Err(Status::invalid_argument("rejected by the test"));
    }
    Ok(())
}

pub(crate) fn stage(request: Stage) -> Result<Empty, Status> {
    check_rejected("stage")?;
    let fs_type = request.usage.and_then(|usage| usage.mount).map(|mount| mount.fs_type).unwrap_or_default();
    note(&format!("stage {} {fs_type} {:?} {:?}", request.volume, texts(&request.attached), texts(&request.secrets)));
    mounted(&data(&request.volume)?, &request.path, false)
}

pub(crate) fn unstage(request: VolumePath) -> Result<Empty, Status> {
    check_rejected("unstage")?;
    note(&format!("unstage {}", request.volume));
    unmounted(&request.path)
}

pub(crate) async fn publish(stages: bool, request: Publish) -> Result<Empty, Status> {
    note(&format!("publish {} {:?} {:?}", request.volume, texts(&request.attributes), texts(&request.secrets)));
    while Path::new(HOLD).exists() {
        // awaited: a test removes the file
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let is_ephemeral = request.attributes.get("csi.storage.k8s.io/ephemeral").is_some_and(|value| value == "true");
    let source = match stages && !is_ephemeral {
        true if !is_mounted(&request.staged) => {
            return Err(Status::failed_precondition(format!("{:?} is not staged", request.staged)));
        }
        true => request.staged,
        false => data(&request.volume)?,
    };
    if let Some(text) = request.attributes.get("text") {
        fs::write(Path::new(&source).join("text"), text)?;
    }
    match request.usage.and_then(|usage| usage.device) {
        Some(_) => device(request.attributes.get("device").map_or("/dev/zero", String::as_str), &request.path),
        None => mounted(&source, &request.path, request.read_only),
    }
}

pub(crate) fn unpublish(request: VolumePath) -> Result<Empty, Status> {
    note(&format!("unpublish {}", request.volume));
    unmounted(&request.path)
}

pub(crate) fn statistics(request: VolumePath) -> Result<Statistics, Status> {
    if !is_mounted(&request.path) {
        return Err(Status::not_found(request.path));
    }
    let usage = Usage { available: 6 << 20, total: 8 << 20, used: 2 << 20, unit: 1 };
    Ok(Statistics { usage: vec![usage] })
}

pub(crate) fn grow(request: Grow) -> Result<Grown, Status> {
    let bytes = request.range.map_or(0, |range| range.required);
    note(&format!("grow {} {bytes}", request.volume));
    if !is_mounted(&request.path) {
        return Err(Status::not_found(request.path));
    }
    Ok(Grown { bytes })
}

/// Formats the entries in sorted order, so that tests can match them.
fn texts(all: &std::collections::HashMap<String, String>) -> Vec<String> {
    let mut texts: Vec<String> = all.iter().map(|(key, value)| format!("{key}={value}")).collect();
    texts.sort();
    texts
}

fn data(volume: &str) -> Result<String, Status> {
    let dir = format!("/data/{volume}");
    fs::create_dir_all(&dir)?;
    Ok(dir)
}

fn is_mounted(path: &str) -> bool {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    table.lines().any(|line| line.split(' ').nth(4) == Some(path))
}

fn mounted(source: &str, target: &str, read_only: bool) -> Result<Empty, Status> {
    if !target.starts_with(KUBELET) {
        return Err(Status::invalid_argument(format!("{target} is not visible to this driver")));
    }
    if is_mounted(target) {
        note(&format!("again {target}"));
        return Ok(Empty {});
    }
    fs::create_dir_all(target)?;
    let none: Option<&str> = None;
    mount(Some(source), target, none, MsFlags::MS_BIND, none).map_err(std::io::Error::from)?;
    if read_only {
        let flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
        mount(none, target, none, flags, none).map_err(std::io::Error::from)?;
    }
    Ok(Empty {})
}

/// Publishes the device node `source` as a block volume.
fn device(source: &str, target: &str) -> Result<Empty, Status> {
    if !is_mounted(target) {
        fs::write(target, "")?;
        let none: Option<&str> = None;
        mount(Some(source), target, none, MsFlags::MS_BIND, none).map_err(std::io::Error::from)?;
    }
    Ok(Empty {})
}

fn unmounted(path: &str) -> Result<Empty, Status> {
    if is_mounted(path) {
        umount2(path, MntFlags::empty()).map_err(std::io::Error::from)?;
    }
    match fs::symlink_metadata(path) {
        Ok(known) if known.is_dir() => fs::remove_dir(path)?,
        Ok(_) => fs::remove_file(path)?,
        Err(_) => {}
    }
    Ok(Empty {})
}
