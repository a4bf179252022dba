//! `fileKeyRef`: variables from files that containers wrote to one of the pod's volumes.
//!
//! A file consists of `NAME='value'` lines, a small subset of shell syntax. Everything between the quotes is the value,
//! including newlines. The first definition of a name wins. An empty value counts as unset, as upstream.
//!
//! See <https://kubernetes.io/docs/tasks/inject-data-application/define-environment-variable-via-file/>.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::Lines;

use api_views::{Container, FileKeySelector};

use super::{EnvError, Sources};
use crate::volume;

/// Maximum line length in bytes, as upstream.
const LINE_BYTES_MAX: usize = 64 << 10;

/// Maximum file size in bytes. A process cannot start with a larger environment.
pub const FILE_BYTES_MAX: usize = 1 << 20;

const BLANKS: [char; 2] = [' ', '\t'];

/// A file in a volume that containers can write to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EnvFile {
    /// The volume's directory.
    pub root: PathBuf,
    /// The path as given in the spec. It is resolved with the volume as the root directory.
    pub path: String,
}

/// The contents of env files. `Debug` prints only the file names, because values may be secret.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct EnvFiles(pub BTreeMap<EnvFile, FileText>);

/// The result of reading an env file.
#[derive(Clone, PartialEq, Eq)]
pub enum FileText {
    /// The file's contents.
    Read(String),
    /// The file does not exist.
    Missing,
    /// The file cannot be read.
    Unreadable,
}

impl std::fmt::Debug for EnvFiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// Returns the files that a container's variables reference.
pub fn referenced_files(sources: &Sources<'_>, container: &Container) -> Vec<EnvFile> {
    let indirect = container.env().iter().filter(|variable| variable.value().is_empty());
    let refs = indirect.filter_map(|variable| variable.value_from().file_key_ref_opt());

    let mut files: Vec<EnvFile> = refs.filter_map(|key_ref| file(sources, key_ref)).collect();
    files.sort_unstable();
    files.dedup();
    files
}

/// Returns the env file that a variable refers to, or `None` if its volume does not exist or cannot be located.
fn file(sources: &Sources<'_>, from: &FileKeySelector) -> Option<EnvFile> {
    let volume = sources.pod.spec().volumes().iter().find(|volume| volume.name() == from.volume_name())?;
    Some(EnvFile { root: volume::path(sources, volume)?, path: from.path().to_owned() })
}

/// Returns a variable's value, or `None` if it is optional and missing. The error messages match upstream.
pub(super) fn value(
    sources: &Sources<'_>,
    files: &EnvFiles,
    from: &FileKeySelector,
) -> Result<Option<String>, EnvError> {
    let file = file(sources, from).ok_or_else(|| EnvError::VolumeNotFound(from.volume_name().to_owned()))?;
    let text = match files.0.get(&file) {
        None => return Err(EnvError::Waiting(file.path)),
        // Upstream's code fails here, which contradicts its API documentation of `optional`.
        Some(FileText::Missing) if from.optional() => return Ok(None),
        Some(FileText::Missing | FileText::Unreadable) => return Err(EnvError::UnreadableFile),
        Some(FileText::Read(text)) => text,
    };

    let value = parse(text, from.key()).map_err(|Malformed| EnvError::UnreadableFile)?;
    if !value.is_empty() {
        return Ok(Some(value));
    }
    if from.optional() {
        return Ok(None);
    }

    let path = file.root.join(file.path.trim_start_matches('/'));
    Err(EnvError::FileKeyNotFound { key: from.key().to_owned(), path })
}

/// The file has a syntax error in the part that was parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Malformed;

/// Returns the value of `key`, or an empty string if it is missing. Parsing stops at the first match.
fn parse(text: &str, key: &str) -> Result<String, Malformed> {
    let mut lines = text.lines();
    while let Some(line) = next_line(&mut lines)? {
        let line = line.trim_start_matches(BLANKS);
        if line.is_empty() || line.starts_with('#') {
            continue;
        }

        let (name, value) = line.split_once('=').ok_or(Malformed)?;
        if name.is_empty() || name.ends_with(BLANKS) {
            return Err(Malformed);
        }

        let value = if value.starts_with(BLANKS) {
            // A shell would treat the rest of the line as a command.
            String::new()
        } else {
            quoted(value, &mut lines)?
        };
        if name == key {
            return Ok(value);
        }
    }

    Ok(String::new())
}

fn next_line<'a>(lines: &mut Lines<'a>) -> Result<Option<&'a str>, Malformed> {
    match lines.next() {
        Some(line) if line.len() >= LINE_BYTES_MAX => Err(Malformed),
        line => Ok(line),
    }
}

/// Parses a single-quoted value, which may span lines. Only a comment may follow it.
fn quoted<'a>(value: &'a str, lines: &mut Lines<'a>) -> Result<String, Malformed> {
    let mut rest = value.strip_prefix('\'').ok_or(Malformed)?;
    let mut unquoted = String::new();

    loop {
        if let Some((last, after)) = rest.split_once('\'') {
            unquoted.push_str(last);
            let after = after.trim_start_matches(BLANKS);
            return if after.is_empty() || after.starts_with('#') { Ok(unquoted) } else { Err(Malformed) };
        }

        unquoted.push_str(rest);
        unquoted.push('\n');
        rest = next_line(lines)?.ok_or(Malformed)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_files_like_a_shell() {
        let check = |text: &str, expect: Result<&str, Malformed>| {
            assert_eq!(parse(text, "KEY"), expect.map(str::to_owned), "{text:?}");
        };
        check("KEY='value'", Ok("value"));
        check("# first\n\n \t \nOTHER='1'\n  KEY='$HOME \"x\" \\n' # last\n", Ok("$HOME \"x\" \\n"));
        check("KEY='a\r\n# no comment\nKEY=b'\nKEY='late'", Ok("a\n# no comment\nKEY=b"));
        check("KEY='first'\nKEY='second'\nbroken", Ok("first"));
        check("OTHER='1'#\nKEY='a'", Ok("a"));
        check("KEY=''", Ok(""));
        check("KEY= 'value'", Ok(""));
        check("KEY=", Err(Malformed));
        check("", Ok(""));
        check("key='lower'", Ok(""));
        for text in [
            "KEY=value",
            "KEY=\"value\"",
            "KEY ='value'",
            "='value'",
            "export",
            "KEY='open",
            "KEY='a'b",
            "broken\nKEY='a'",
            "KEY='it''s'",
        ] {
            check(text, Err(Malformed));
        }
        check(&format!("A='{}'\nKEY='a'", "x".repeat(LINE_BYTES_MAX)), Err(Malformed));
    }
}
