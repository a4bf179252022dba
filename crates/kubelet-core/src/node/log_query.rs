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
const KUBELET_UNIT: &str = "kubelet";
const MESH_UNIT: &str = "mesh";

/// The HTTP status codes for parameters that cannot be parsed, and for a query that is not allowed.
const BAD_REQUEST: u16 = 400;
const NOT_ACCEPTABLE: u16 = 406;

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
    /// Parses a request's query parameters, which `values_of` returns by name. Returns `None` if the request only names
    /// a path.
    ///
    /// # Errors
    /// Fails if the parameters are invalid.
    pub fn read(values_of: impl Fn(&str) -> Vec<String>) -> Result<Option<Self>, QueryError> {
        let mut errors = Errors::new();

        let queries = values_of("query");
        let non_blank = queries.iter().filter(|query| !query.trim().is_empty()).cloned();
        let (files, names): (Vec<String>, Vec<String>) = non_blank.partition(|query| query.contains(['/', '\\']));
        if !queries.is_empty() && files.is_empty() && names.is_empty() {
            errors.invalid(&Path::new("query"), queries, "may not be empty");
        }

        let options = Options::read(|name| values_of(name).into_iter().next().unwrap_or_default(), &mut errors);
        into_result(BAD_REQUEST, errors)?;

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

/// Validates a log query. It must name either one file, without options, or services (`names`).
fn check(files: &[String], names: &[String], options: &Options) -> Result<(), QueryError> {
    let mut errors = Errors::new();
    let path = Path::new("query");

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

    if files.is_empty() && names.is_empty() {
        errors.required(&path, "cannot be empty with options");
    } else if !files.is_empty() && !names.is_empty() {
        errors.invalid(&path, format!("{files:?}, {names:?}"), "cannot specify a file and service");
    } else if files.len() > 1 {
        errors.invalid(&path, files.to_vec(), "cannot specify more than one file");
    } else if files.len() == 1 && *options != Options::default() {
        errors.invalid(&path, files.to_vec(), "cannot specify file with options");
    }

    options.check(&mut errors);
    into_result(NOT_ACCEPTABLE, errors)
}

/// Succeeds if there are no errors. Otherwise joins them into one with the HTTP status `code`.
fn into_result(code: u16, errors: Errors) -> Result<(), QueryError> {
    let messages: Vec<String> = errors.0.iter().map(ToString::to_string).collect();
    match messages.as_slice() {
        [] => Ok(()),
        [message] => Err(QueryError { code, why: message.clone() }),
        many => Err(QueryError { code, why: format!("[{}]", many.join(", ")) }),
    }
}

fn parse_time(name: &'static str, text: &str, errors: &mut Errors) -> Option<Timestamp> {
    if text.is_empty() {
        return None;
    }

    text.parse().inspect_err(|_| errors.invalid(&Path::new(name), text, "invalid time format")).ok()
}

fn parse_number(name: &'static str, text: &str, errors: &mut Errors) -> Option<i64> {
    if text.is_empty() {
        return None;
    }

    text.parse::<i64>().inspect_err(|error| errors.invalid(&Path::new(name), text, error.to_string())).ok()
}

impl Options {
    fn read(parameter: impl Fn(&str) -> String, errors: &mut Errors) -> Self {
        Self {
            since: parse_time("sinceTime", &parameter("sinceTime"), errors),
            until: parse_time("untilTime", &parameter("untilTime"), errors),
            lines: parse_number("tailLines", &parameter("tailLines"), errors),
            boot: parse_number("boot", &parameter("boot"), errors),
            pattern: parameter("pattern"),
        }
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
            let message = format!("must be between 0 and {LINES_MAX}, inclusive");
            errors.invalid(&Path::new("tailLines"), lines, message);
        }
    }

    /// Returns the arguments for `journalctl`. User input is always part of a `--option=value` argument, so it cannot
    /// add options.
    #[must_use]
    pub fn arguments(&self, services: &[String]) -> Vec<String> {
        let mut arguments: Vec<String> = ["--utc", "--no-pager", "--output=short-precise"].map(str::to_owned).into();
        let time = |at: &Timestamp| at.to_zoned_datetime(TimeZone::UTC).strftime("%Y-%m-%d %H:%M:%S").to_string();

        if let Some(since) = &self.since {
            arguments.push(format!("--since={}", time(since)));
        }
        if let Some(until) = &self.until {
            arguments.push(format!("--until={}", time(until)));
        }
        if let Some(lines) = self.lines {
            arguments.extend(["--pager-end".to_owned(), format!("--lines={lines}")]);
        }
        arguments.extend(services.iter().map(|name| format!("--unit={name}")));
        if !self.pattern.is_empty() {
            arguments.extend([format!("--grep={}", self.pattern), "--case-sensitive=false".to_owned()]);
        }
        if let Some(boot) = self.boot {
            arguments.push(format!("--boot={boot}"));
        }

        arguments
    }
}

/// Splits `services` into the units that the journal has and the rest. `units` is the output of
/// `journalctl --field _SYSTEMD_UNIT`. A query for `kubelet` falls back to Mesh's unit.
#[must_use]
pub fn split(services: &[String], units: &str) -> (Vec<String>, Vec<String>) {
    let has_unit = |name: &str| units.lines().any(|unit| unit.strip_suffix(".service") == Some(name));

    let mut in_journal = Vec::new();
    let mut others = Vec::new();
    for name in services {
        if has_unit(name) {
            in_journal.push(name.clone());
        } else if name == KUBELET_UNIT && has_unit(MESH_UNIT) {
            in_journal.push(MESH_UNIT.to_owned());
        } else {
            others.push(name.clone());
        }
    }

    (in_journal, others)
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
