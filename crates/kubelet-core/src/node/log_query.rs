//! Node log queries for files in `/var/log` and for the systemd journal. Limits and error messages match upstream.
//!
//! See <https://kubernetes.io/docs/concepts/cluster-administration/system-logs/#log-query>.

use api::field::{Errors, Path};
use jiff::Timestamp;
use jiff::tz::TimeZone;

/// Maximum number of services in a query.
const SERVICES_MAX: usize = 4;

/// Maximum length of a service name.
const SERVICE_BYTES_MAX: usize = 256;

/// Maximum value of `tailLines`.
const LINES_MAX: i64 = 100_000;

/// The systemd unit names of upstream's kubelet and of Mesh.
const KUBELET_UNITS: [&str; 2] = ["kubelet", "mesh"];

/// A query for node logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogQuery {
    /// A file, by its path under `/var/log`.
    File(String),
    /// The journal of systemd services.
    Services {
        /// Unit names without `.service`.
        names: Vec<String>,
        /// Filters for the journal.
        options: Options,
    },
}

/// Filters that select journal entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    since: Option<Timestamp>,
    until: Option<Timestamp>,
    lines: Option<i64>,
    boot: Option<i64>,
    pattern: String,
}

/// The reason why a log query is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryError {
    /// The HTTP status code.
    pub code: u16,
    /// The message, in upstream's wording.
    pub why: String,
}

impl LogQuery {
    /// Parses a request's query parameters, which `all` returns by name. Returns `None` if the request only names a
    /// path.
    ///
    /// # Errors
    /// Fails if the parameters are invalid.
    pub fn read(all: impl Fn(&str) -> Vec<String>) -> Result<Option<Self>, QueryError> {
        let mut errors = Errors::new();
        let queries = all("query");
        let (files, names): (Vec<String>, Vec<String>) =
            queries.iter().filter(|one| !one.trim().is_empty()).cloned().partition(|one| one.contains(['/', '\\']));
        if !queries.is_empty() && files.is_empty() && names.is_empty() {
            errors.invalid(&Path::new("query"), queries, "may not be empty");
        }
        let options = Options::read(|name| all(name).into_iter().next().unwrap_or_default(), &mut errors);
        into_result(400, errors)?;
        if files.is_empty() && names.is_empty() && options == Options::default() {
            return Ok(None);
        }
        check(&files, &names, &options)?;
        Ok(Some(match files.into_iter().next() {
            Some(file) => Self::File(file.replace('\\', "/")),
            None => Self::Services { names, options },
        }))
    }
}

fn check(files: &[String], names: &[String], options: &Options) -> Result<(), QueryError> {
    let (mut errors, path) = (Errors::new(), Path::new("query"));
    let is_safe = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || "-_@".contains(c));
    for name in names {
        if name.len() > SERVICE_BYTES_MAX {
            errors.invalid(&path, name.as_str(), format!("length must be less than {SERVICE_BYTES_MAX}"));
        } else if !is_safe(name) {
            errors.invalid(&path, name.as_str(), "input contains unsupported characters");
        }
    }
    if names.len() > SERVICES_MAX {
        errors.too_many(&path, names.len(), SERVICES_MAX);
    }
    match (files, names) {
        ([], []) => errors.required(&path, "cannot be empty with options"),
        ([_, ..], [_, ..]) => {
            let both = format!("{files:?}, {names:?}");
            errors.invalid(&path, both, "cannot specify a file and service");
        }
        ([_, _, ..], _) => errors.invalid(&path, files.to_vec(), "cannot specify more than one file"),
        ([_], _) if *options != Options::default() => {
            errors.invalid(&path, files.to_vec(), "cannot specify file with options");
        }
        _ => {}
    }
    options.check(&mut errors);
    into_result(406, errors)
}

fn into_result(code: u16, errors: Errors) -> Result<(), QueryError> {
    let messages: Vec<String> = errors.0.iter().map(ToString::to_string).collect();
    match messages.as_slice() {
        [] => Ok(()),
        [one] => Err(QueryError { code, why: one.clone() }),
        many => Err(QueryError { code, why: format!("[{}]", many.join(", ")) }),
    }
}

impl Options {
    fn read(one: impl Fn(&str) -> String, errors: &mut Errors) -> Self {
        let mut time = |name: &'static str| match one(name) {
            text if text.is_empty() => None,
            text => {
                let found = text.parse::<Timestamp>().ok();
                if found.is_none() {
                    errors.invalid(&Path::new(name), text, "invalid time format");
                }
                found
            }
        };
        let (since, until) = (time("sinceTime"), time("untilTime"));
        let mut number = |name: &'static str| match one(name) {
            text if text.is_empty() => None,
            text => match text.parse::<i64>() {
                Ok(number) => Some(number),
                Err(error) => {
                    errors.invalid(&Path::new(name), text, error.to_string());
                    None
                }
            },
        };
        let (lines, boot) = (number("tailLines"), number("boot"));
        Self { since, until, lines, boot, pattern: one("pattern") }
    }

    fn check(&self, errors: &mut Errors) {
        if let (Some(since), Some(until)) = (self.since, self.until)
            && since > until
        {
            errors.invalid(&Path::new("untilTime"), until.to_string(), "must be after `sinceTime`");
        }
        if let Some(boot) = self.boot.filter(|boot| *boot > 0) {
            errors.invalid(&Path::new("boot"), boot, "must be less than 1");
        }
        if let Some(lines) = self.lines.filter(|lines| !(0..=LINES_MAX).contains(lines)) {
            let why = format!("must be between 0 and {LINES_MAX}, inclusive");
            errors.invalid(&Path::new("tailLines"), lines, why);
        }
    }

    /// Returns the arguments for `journalctl`. User input is always part of a `--option=value` argument, so it cannot
    /// add options.
    #[must_use]
    pub fn arguments(&self, services: &[String]) -> Vec<String> {
        let mut all: Vec<String> = ["--utc", "--no-pager", "--output=short-precise"].map(str::to_owned).into();
        let time = |at: &Timestamp| at.to_zoned(TimeZone::UTC).strftime("%Y-%m-%d %H:%M:%S").to_string();
        all.extend(self.since.iter().map(|at| format!("--since={}", time(at))));
        all.extend(self.until.iter().map(|at| format!("--until={}", time(at))));
        if let Some(lines) = self.lines {
            all.extend(["--pager-end".to_owned(), format!("--lines={lines}")]);
        }
        all.extend(services.iter().map(|name| format!("--unit={name}")));
        if !self.pattern.is_empty() {
            all.extend([format!("--grep={}", self.pattern), "--case-sensitive=false".to_owned()]);
        }
        all.extend(self.boot.map(|boot| format!("--boot={boot}")));
        all
    }
}

/// Splits `services` into the units that the journal has and the rest. `units` is the output of
/// `journalctl --field _SYSTEMD_UNIT`. A query for `kubelet` falls back to Mesh's unit.
#[must_use]
pub fn split(services: &[String], units: &str) -> (Vec<String>, Vec<String>) {
    let knows = |name: &str| units.lines().any(|unit| unit.strip_suffix(".service") == Some(name));
    let (mut known, mut others) = (Vec::new(), Vec::new());
    for name in services {
        match name.as_str() {
            name if knows(name) => known.push(name.to_owned()),
            name if name == KUBELET_UNITS[0] && knows(KUBELET_UNITS[1]) => known.push(KUBELET_UNITS[1].to_owned()),
            name => others.push(name.to_owned()),
        }
    }
    (known, others)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(query: &[(&str, &str)]) -> Result<Option<LogQuery>, QueryError> {
        let all = |name: &str| query.iter().filter(|(one, _)| *one == name).map(|(_, value)| (*value).into()).collect();
        LogQuery::read(all)
    }

    #[test]
    fn parses_file_and_service_queries() {
        assert_eq!(read(&[]), Ok(None));
        assert_eq!(read(&[("query", "/apt\\term.log")]), Ok(Some(LogQuery::File("/apt/term.log".into()))));
        let services = |query: &[(&str, &str)], expect: &str| match read(query) {
            Ok(Some(LogQuery::Services { names, options })) => {
                assert_eq!(
                    options.arguments(&names).join(" "),
                    format!("--utc --no-pager --output=short-precise {expect}")
                );
            }
            other => panic!("{query:?}: {other:?}"),
        };
        services(&[("query", "kubelet"), ("query", "getty@tty1")], "--unit=kubelet --unit=getty@tty1");
        services(
            &[
                ("query", "a"),
                ("sinceTime", "2026-01-02T03:04:05+01:00"),
                ("untilTime", "2026-01-02T03:04:05Z"),
                ("tailLines", "5"),
            ],
            "--since=2026-01-02 02:04:05 --until=2026-01-02 03:04:05 --pager-end --lines=5 --unit=a",
        );
        services(
            &[("query", "a"), ("pattern", "--root=/ x"), ("boot", "-1")],
            "--unit=a --grep=--root=/ x --case-sensitive=false --boot=-1",
        );
    }

    #[test]
    fn rejects_invalid_queries() {
        let check = |query: &[(&str, &str)], code: u16, expect: &str| {
            let rejection = read(query).expect_err(expect);
            assert_eq!((rejection.code, rejection.why.contains(expect)), (code, true), "{query:?}: {rejection:?}");
        };
        check(&[("query", " ")], 400, "may not be empty");
        check(
            &[("query", "a"), ("sinceTime", "yesterday")],
            400,
            "sinceTime: Invalid value: \"yesterday\": invalid time format",
        );
        check(&[("query", "a"), ("tailLines", "x"), ("boot", "y")], 400, "[tailLines");
        check(&[("tailLines", "5")], 406, "query: Required value: cannot be empty with options");
        check(&[("query", "a"), ("query", "b/c")], 406, "cannot specify a file and service");
        check(&[("query", "/a"), ("query", "/b")], 406, "more than one file");
        check(&[("query", "/a"), ("boot", "0")], 406, "cannot specify file with options");
        check(&[("query", "a;reboot")], 406, "unsupported characters");
        check(&[("query", &"a".repeat(257))], 406, "length");
        check(&[("query", "a"), ("query", "b"), ("query", "c"), ("query", "d"), ("query", "e")], 406, "Too many");
        check(&[("query", "a"), ("boot", "1")], 406, "must be less than 1");
        check(&[("query", "a"), ("tailLines", "100001")], 406, "between 0 and 100000");
        let times = [("query", "a"), ("sinceTime", "2026-01-02T00:00:00Z"), ("untilTime", "2026-01-01T00:00:00Z")];
        check(&times, 406, "must be after `sinceTime`");
    }

    #[test]
    fn kubelet_maps_to_mesh_unit() {
        let check = |units: &str, known: &[&str], others: &[&str]| {
            let found = split(&["kubelet".to_owned(), "ssh".to_owned()], units);
            let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
            assert_eq!(found, (owned(known), owned(others)), "{units}");
        };
        check("ssh.service\nmesh.service\n", &["mesh", "ssh"], &[]);
        check("kubelet.service\nmesh.service\nopenssh.service\n", &["kubelet"], &["ssh"]);
        check("", &[], &["kubelet", "ssh"]);
    }
}
