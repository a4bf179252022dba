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
use net_cluster::{BootstrapToken, Token, TokenError};
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use tracing::warn;

/// The environment variable that can hold the token.
const VARIABLE: &str = "MESH_TOKEN";

/// The flag that can hold the token.
const FLAG: &str = "--token";

/// The path prefix of this process's open files. It also works for a pipe whose write end is closed.
const OPEN_FILES: &str = "/proc/self/fd/";

/// How much of a file is searched, in bytes. The line from `mesh token create` has about 120.
const FILE_LIMIT: u64 = 64 << 10;

/// Returns the token from `file` (`-` is standard input) or from `given`. For a token given directly, first re-executes
/// the process without it.
pub(super) fn take(given: Option<&str>, file: Option<&Path>) -> Result<Token> {
    match (file, given) {
        (Some(file), _) => read(file).with_context(|| format!("--token-file {}", file.display())),
        (None, Some(given)) => {
            let token = token_in(given.as_bytes())?;
            let Err(error) = conceal(&token);
            warn!(%error, "cannot remove the token from this process's arguments, so every local user can read it");
            Ok(token)
        }
        (None, None) => {
            bail!("no join token: pass --token-file or --token, or set {VARIABLE}; create one with `mesh token create`")
        }
    }
}

/// Fails if a token was given in place of an address, where it would be printed and sent to the DNS server.
pub(super) fn ensure_none_in(addresses: &[String]) -> Result<()> {
    let is_token = |address: &String| token_in(address.as_bytes()).is_ok() || address.parse::<BootstrapToken>().is_ok();
    ensure!(
        !addresses.iter().any(is_token),
        "a join token was given as an address: the order is `mesh join ADDRESS:PORT --token TOKEN`"
    );
    Ok(())
}

fn read(path: &Path) -> Result<Token> {
    if path == Path::new("-") {
        return token_in(std::io::stdin().lock());
    }

    let token = token_in(BufReader::new(File::open(path)?));
    // This is the pipe from before the re-exec. Close it, so that child processes do not inherit it.
    let descriptor =
        path.to_str().and_then(|path| path.strip_prefix(OPEN_FILES)).and_then(|number| number.parse().ok());
    if let Some(descriptor) = descriptor {
        nix::unistd::close::<std::os::fd::RawFd>(descriptor)?;
    }
    token
}

/// Returns the first token outside a comment. Stops reading there, because a terminal or a pipe may stay open.
fn token_in(input: impl BufRead) -> Result<Token> {
    let mut best_error = TokenError::Prefix;

    for line in input.take(FILE_LIMIT).split(b'\n') {
        // A token is ASCII, which UTF-16 only pads with zeros. Byte order marks and quotes then separate words.
        let mut line = line?;
        line.retain(|byte| *byte != 0);
        let line = String::from_utf8_lossy(&line);

        let uncommented = line.split('\r').filter_map(|line| line.split('#').next());
        let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && letter != '.';
        for word in uncommented.flat_map(|text| text.split(is_separator)) {
            match word.parse() {
                Ok(token) => return Ok(token),
                Err(TokenError::Prefix) => {}
                Err(error) => best_error = error,
            }
        }
    }

    Err(best_error.into())
}

/// Re-executes this binary with the token in a pipe. The process ID stays the same for the benefit of the parent.
/// Returns only on failure.
fn conceal(token: &Token) -> Result<Infallible> {
    let (reader, mut writer) = std::io::pipe()?;
    writeln!(writer, "{token}")?;
    drop(writer);

    // Clear FD_CLOEXEC, so that the new process inherits the read end.
    fcntl(&reader, FcntlArg::F_SETFD(FdFlag::empty()))?;

    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_default();
    let replacement = format!("{FLAG}-file={OPEN_FILES}{}", reader.as_raw_fd());
    let mut command = std::process::Command::new(std::env::current_exe()?);
    Err(command.arg0(name).args(without_token(args, replacement.into())).env_remove(VARIABLE).exec().into())
}

/// Returns the arguments without `--token`, and with `replacement` inserted after `join`.
fn without_token(mut args: impl Iterator<Item = OsString>, replacement: OsString) -> Vec<OsString> {
    let mut retained = Vec::new();
    let mut insert_at = 0;

    while let Some(word) = args.next() {
        let has_value =
            word.as_encoded_bytes().strip_prefix(FLAG.as_bytes()).is_some_and(|rest| rest.starts_with(b"="));
        if word == OsStr::new(FLAG) {
            args.next();
        } else if !has_value {
            retained.push(word);
            if insert_at == 0 && retained.last().is_some_and(|word| word == OsStr::new("join")) {
                insert_at = retained.len();
            }
        }
    }

    retained.insert(insert_at, replacement);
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

    const TOKEN: &str = "mesh1.utylbb4ad2uhox5d2rq33iea6a.bpr3p4vz.3pyxwjyh2niuh5xq3bftu5tfh4";

    #[test]
    fn finds_token_however_it_was_saved() {
        let layouts = [
            "@",
            "\u{feff}@\r\n",
            "\n  @ \nmore",
            "MESH_TOKEN=\"@\"",
            "# Zoë's old one: mesh1.utylbb4ad2uhox5d2rq33iea6a.aaaaaaaa.3pyxwjyh2niuh5xq3bftu5tfh4\r@",
            "Run this:\n\n  mesh join mesh1.example.test:7443 --token\u{a0}@ --service\n",
        ];

        for text in layouts.map(|layout| layout.replace('@', TOKEN)) {
            let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();

            for bytes in [text.as_bytes(), &little, &big] {
                assert_eq!(token_in(bytes).unwrap().to_string(), TOKEN, "{bytes:?}");
            }
        }
    }

    #[test]
    fn swapped_arguments_get_a_hint() {
        assert!(ensure_none_in(&["mesh1.example.test:7443".into()]).is_ok());

        let error = ensure_none_in(&["n1".into(), TOKEN.into()]).unwrap_err().to_string();
        assert!(error.contains("the order is") && !error.contains("3pyx"), "{error}");
    }

    #[test]
    fn damaged_token_is_rejected_without_being_shown() {
        for at in 0..TOKEN.len() {
            assert!(token_in(&TOKEN.as_bytes()[..at]).is_err());

            for byte in (0..=u8::MAX).filter(|byte| !byte.is_ascii_alphanumeric() && *byte != b'.') {
                let mut bytes = TOKEN.as_bytes().to_vec();
                bytes[at] = byte;
                assert!(!token_in(&*bytes).unwrap_err().to_string().contains("3pyx"));
            }
        }
    }
}
