//! Reads the token for `mesh join` and hides it from other local users.
//!
//! Any user can read a process's arguments (`cmdline` in proc(5)), and this process may run for months.

use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use net_cluster::Token;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use tracing::warn;

/// The environment variable that can hold the token.
const VARIABLE: &str = "MESH_TOKEN";

/// The flag that can hold the token.
const FLAG: &str = "--token";

/// The path prefix of this process's open files. It also works for a pipe whose write end is closed.
const OPEN_FILES: &str = "/proc/self/fd/";

/// Maximum length of the token line in bytes. The line from `mesh token create` has about 120.
const LINE_LIMIT: u64 = 4096;

/// Returns the token from `file` (`-` is standard input) or from `given`. For a token given directly, first re-executes
/// the process without it.
pub(super) fn take(given: Option<&str>, file: Option<&Path>) -> Result<Token> {
    let text = match (file, given) {
        (Some(file), _) => read(file).with_context(|| format!("--token-file {}", file.display()))?,
        (None, Some(given)) => {
            let token: Token = given.trim().parse()?;
            let Err(error) = conceal(&token);
            warn!(%error, "cannot remove the token from this process's arguments, so every local user can read it");
            return Ok(token);
        }
        (None, None) => {
            bail!("no join token: pass --token-file or --token, or set {VARIABLE}; create one with `mesh token create`")
        }
    };
    Ok(text.parse()?)
}

/// Reads the token from a file's first line, which may be a whole `mesh join` command.
fn read(path: &Path) -> Result<String> {
    if path == Path::new("-") {
        return token_in(std::io::stdin().lock());
    }
    let text = token_in(BufReader::new(File::open(path)?));
    // This is the pipe from before the re-exec. Close it, so that child processes do not inherit it.
    if let Some(open) = path.to_str().and_then(|path| path.strip_prefix(OPEN_FILES)).and_then(|open| open.parse().ok())
    {
        nix::unistd::close::<std::os::fd::RawFd>(open)?;
    }
    text
}

fn token_in(lines: impl BufRead) -> Result<String> {
    let mut line = String::new();
    lines.take(LINE_LIMIT).read_line(&mut line)?;
    let token = line.split_whitespace().last().map(str::to_owned);
    ensure!(token.is_some(), "the first line is empty; expected the output of `mesh token create`");
    Ok(token.unwrap_or_default())
}

/// Re-executes this binary with the token in a pipe. The process ID stays the same for the benefit of the parent.
/// Returns only on failure.
fn conceal(token: &Token) -> Result<Infallible> {
    let (reader, mut writer) = std::io::pipe()?;
    writeln!(writer, "{token}")?;
    drop(writer);
    fcntl(&reader, FcntlArg::F_SETFD(FdFlag::empty()))?;
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_default();
    let instead = format!("{FLAG}-file={OPEN_FILES}{}", reader.as_raw_fd());
    let mut again = std::process::Command::new(std::env::current_exe()?);
    Err(again.arg0(name).args(without_token(args, instead.into())).env_remove(VARIABLE).exec().into())
}

/// Returns the arguments without `--token`, and with `instead` inserted after `join`.
fn without_token(args: impl Iterator<Item = OsString>, instead: OsString) -> Vec<OsString> {
    let (mut retained, mut args) = (Vec::new(), args);
    let mut behind_command = 0;
    while let Some(word) = args.next() {
        let assigned = word.as_encoded_bytes().strip_prefix(FLAG.as_bytes()).is_some_and(|rest| rest.starts_with(b"="));
        if word == OsStr::new(FLAG) {
            args.next();
        } else if !assigned {
            retained.push(word);
            if behind_command == 0 && retained.last().is_some_and(|word| word == OsStr::new("join")) {
                behind_command = retained.len();
            }
        }
    }
    retained.insert(behind_command, instead);
    retained
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_the_token_from_arguments() {
        let rows = [
            ("join a:1 --token T --name n", "join X a:1 --name n"),
            ("--log info join --token=T a:1", "--log info join X a:1"),
            ("join a:1 --token-file=F -- b:1", "join X a:1 --token-file=F -- b:1"),
        ];
        for (given, expected) in rows {
            let args = without_token(given.split(' ').map(Into::into), "X".into());
            let args: Vec<_> = args.iter().map(|word| word.to_string_lossy()).collect();
            assert_eq!(args.join(" "), expected);
        }
    }

    #[test]
    fn finds_token_in_join_command() {
        for text in ["T", "T\n", "  T \nmore", "mesh join 10.0.0.1:7443 --token T\n"] {
            assert_eq!(token_in(text.as_bytes()).unwrap(), "T", "{text:?}");
        }
        assert!(token_in(&b"\nT"[..]).is_err());
    }
}
