//! Creates and configures named network namespaces with `ip` and `nft`.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, anyhow, bail};
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket};

/// Returns the path of a named network namespace. See ip-netns(8).
pub(super) fn namespace_path(namespace: &str) -> PathBuf {
    Path::new("/run/netns").join(namespace)
}

/// Deletes a namespace if it exists.
pub(super) fn delete_namespace(namespace: &str) -> Result<()> {
    if namespace_path(namespace).exists() {
        ip(&format!("netns delete {namespace}\n"))?;
    }
    Ok(())
}

pub(super) fn ip(lines: &str) -> Result<()> {
    run_with_input(Command::new("ip").args(["-batch", "-"]), lines)
}

pub(super) fn ip_in(namespace: &str, lines: &str) -> Result<()> {
    run_with_input(Command::new("ip").args(["-netns", namespace, "-batch", "-"]), lines)
}

pub(super) fn nft(lines: &str) -> Result<()> {
    run_with_input(Command::new("nft").args(["-f", "-"]), lines)
}

pub(super) fn nft_in(namespace: &str, lines: &str) -> Result<()> {
    within(namespace, || nft(lines))
}

/// Sets sysctls below `/proc/sys/net`. Those of a kernel module that is not loaded are skipped.
pub(super) fn set_sysctls(namespace: &str, settings: &[(&str, &str)]) -> Result<()> {
    within(namespace, || {
        settings.iter().try_for_each(|(name, value)| match fs::write(Path::new("/proc/sys/net").join(name), value) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            other => other.with_context(|| format!("cannot set {name} in {namespace}")),
        })
    })
}

/// Deletes all conntrack entries of a namespace, like `conntrack -F`.
pub(super) fn flush_conntrack(namespace: &str) -> Result<()> {
    /// `IPCTNL_MSG_CT_DELETE` of `NFNL_SUBSYS_CTNETLINK`. Without attributes it deletes every entry.
    const DELETE: u16 = 0x0102;
    /// `NLM_F_REQUEST | NLM_F_ACK`.
    const FLAGS: u16 = 0x5;

    let flush = || {
        let protocol = SockProtocol::NetlinkNetFilter;
        let netlink = socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;

        // A `nlmsghdr` and a `nfgenmsg`, in which only the length, type and flags are set.
        let request = [&20_u32.to_ne_bytes()[..], &DELETE.to_ne_bytes(), &FLAGS.to_ne_bytes(), &[0; 12]].concat();
        send(netlink.as_raw_fd(), &request, MsgFlags::empty())?;

        // The acknowledgement is a `nlmsghdr` followed by a negative errno, or by 0.
        let mut reply = [0; 20];
        recv(netlink.as_raw_fd(), &mut reply, MsgFlags::empty())?;

        let [.., a, b, c, d] = reply;
        match i32::from_ne_bytes([a, b, c, d]) {
            0 => Ok(()),
            code => Err(std::io::Error::from_raw_os_error(-code).into()),
        }
    };

    within(namespace, flush).with_context(|| format!("cannot flush the conntrack table of {namespace}"))
}

/// Runs `action` on a thread that is in the namespace. Sockets and devices that it creates stay there.
pub(super) fn within<T: Send>(namespace: &str, action: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let path = namespace_path(namespace);
    let file = File::open(&path).with_context(|| path.display().to_string())?;
    let enter = || {
        setns(file, CloneFlags::CLONE_NEWNET)?;
        action()
    };
    std::thread::scope(|scope| scope.spawn(enter).join()).map_err(|_| anyhow!("configuring {namespace} panicked"))?
}

/// Runs a command with `lines` on its standard input.
fn run_with_input(command: &mut Command, lines: &str) -> Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot run {program}"))?;

    child.stdin.take().context("stdin is piped")?.write_all(lines.as_bytes())?;
    let output = child.wait_with_output()?;
    if !output.status.success() {
        bail!("{program} failed: {}\n{lines}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}
