//! Where `mesh join` takes its token from, and how it is kept from other users of the machine: they may read every process'
//! arguments (proc(5), `cmdline`), and this one runs for months.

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

/// The variable that may hold a token.
const VARIABLE: &str = "MESH_TOKEN";

/// The flag that may.
const FLAG: &str = "--token";

/// Where a process finds its open files; also of a pipe whose other end is gone.
const OPEN_FILES: &str = "/proc/self/fd/";

/// Longest line looked at, in bytes: that which `mesh token create` prints has about 120.
const LINE_LIMIT: u64 = 4096;

/// The token that was given, or is in a file (`-`: standard input). Where it was given in the open, the process begins anew
/// without it.
pub(super) fn take(given: Option<&str>, file: Option<&Path>) -> Result<Token> {
    let text = match (file, given) {
        (Some(file), _) => read(file).with_context(|| format!("--token-file {}", file.display()))?,
        (None, Some(given)) => {
            let token: Token = given.trim().parse()?;
            let Err(error) = conceal(&token);
            warn!(%error, "the token stays among this process' arguments, where every user of this machine can read it");
            return Ok(token);
        }
        (None, None) => bail!("no token: give --token-file, --token or {VARIABLE}; `mesh token create` prints one"),
    };
    Ok(text.parse()?)
}

/// A file's first line: a token, or the whole line that `mesh token create` printed.
fn read(path: &Path) -> Result<String> {
    if path == Path::new("-") {
        return token_in(std::io::stdin().lock());
    }
    let text = token_in(BufReader::new(File::open(path)?));
    // Ours, from before this process began anew: what it starts must not inherit it.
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
    ensure!(token.is_some(), "the first line is empty: it should be what `mesh token create` printed");
    Ok(token.unwrap_or_default())
}

/// Executes this program again, in the same process (so that who started it still knows it), with the token in a pipe.
/// Returns only where that fails.
fn conceal(token: &Token) -> Result<Infallible> {
    let (reader, mut writer) = std::io::pipe()?;
    writeln!(writer, "{token}")?;
    drop(writer);
    fcntl(&reader, FcntlArg::F_SETFD(FdFlag::empty()))?;
    let mut words = std::env::args_os();
    let name = words.next().unwrap_or_default();
    let instead = format!("{FLAG}-file={OPEN_FILES}{}", reader.as_raw_fd());
    let mut again = std::process::Command::new(std::env::current_exe()?);
    Err(again.arg0(name).args(without_token(words, instead.into())).env_remove(VARIABLE).exec().into())
}

/// The arguments with another one in the token's place, or right behind the command.
fn without_token(words: impl Iterator<Item = OsString>, instead: OsString) -> Vec<OsString> {
    let (mut kept, mut words) = (Vec::new(), words);
    let mut behind_command = 0;
    while let Some(word) = words.next() {
        let assigned = word.as_encoded_bytes().strip_prefix(FLAG.as_bytes()).is_some_and(|rest| rest.starts_with(b"="));
        if word == OsStr::new(FLAG) {
            words.next();
        } else if !assigned {
            kept.push(word);
            if behind_command == 0 && kept.last().is_some_and(|word| word == OsStr::new("join")) {
                behind_command = kept.len();
            }
        }
    }
    kept.insert(behind_command, instead);
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_leaves_the_arguments_and_nothing_else_does() {
        let rows = [
            ("join a:1 --token T --name n", "join X a:1 --name n"),
            ("--log info join --token=T a:1", "--log info join X a:1"),
            ("join a:1 --token-file=F -- b:1", "join X a:1 --token-file=F -- b:1"),
        ];
        for (given, expected) in rows {
            let words = without_token(given.split(' ').map(Into::into), "X".into());
            let words: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
            assert_eq!(words.join(" "), expected);
        }
    }

    #[test]
    fn a_token_is_found_in_the_line_that_was_printed_with_it() {
        for text in ["T", "T\n", "  T \nmore", "mesh join 10.0.0.1:7443 --token T\n"] {
            assert_eq!(token_in(text.as_bytes()).unwrap(), "T", "{text:?}");
        }
        assert!(token_in(&b"\nT"[..]).is_err());
    }
}
