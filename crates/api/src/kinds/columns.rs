//! Table columns shared by many kinds, and human-readable durations.
//!
//! See <https://kubernetes.io/docs/reference/using-api/api-concepts/#receiving-resources-as-tables>.

use api_json::Value;
use jiff::Timestamp;

use super::Column;
use super::read::text;

/// The cell for a missing timestamp.
pub const UNKNOWN: &str = "<unknown>";

/// The cell for a missing value.
pub const NONE: &str = "<none>";

/// The Name column.
pub const NAME: Column = Column {
    name: "Name",
    r#type: "string",
    format: "name",
    description: "Name of the object, unique among its kind within a namespace.",
    priority: 0,
    cell: |object, _| text(object, "/metadata/name").into(),
};

/// Time since creation.
pub const AGE: Column = Column::text("Age", "Time since the object was created.", 0, |object, now| {
    age(text(object, "/metadata/creationTimestamp"), now).into()
});

/// Time of creation.
pub const CREATED_AT: Column =
    Column { r#type: "date", ..Column::text("Created At", "Time at which the object was created.", 0, created_at) };

/// The columns of kinds that define none.
pub const DEFAULT: &[Column] = &[NAME, CREATED_AT];

impl Column<'static> {
    /// Creates a string column.
    #[must_use]
    pub const fn text(
        name: &'static str,
        description: &'static str,
        priority: i32,
        cell: fn(&Value, Timestamp) -> Value,
    ) -> Self {
        Self { name, r#type: "string", format: "", description, priority, cell }
    }

    /// Creates a boolean column.
    #[must_use]
    pub const fn flag(name: &'static str, description: &'static str, cell: fn(&Value, Timestamp) -> Value) -> Self {
        Self { r#type: "boolean", ..Self::text(name, description, 0, cell) }
    }
}

fn created_at(object: &Value, _: Timestamp) -> Value {
    match text(object, "/metadata/creationTimestamp") {
        "" => Value::Null,
        time => time.into(),
    }
}

/// Formats the map at a JSON pointer as sorted `key=value` pairs, or [`NONE`] if it is empty.
#[must_use]
pub fn pairs(object: &Value, pointer: &str) -> String {
    let pair = |(key, value): (&str, &Value)| format!("{key}={}", value.as_str().unwrap_or_default());
    let pairs: Vec<String> = super::read::entries(object, pointer).map(pair).collect();
    if pairs.is_empty() { NONE.to_owned() } else { pairs.join(",") }
}

/// Returns the sorted IPs and hostnames of an object's load balancer.
#[must_use]
pub fn addresses(object: &Value) -> Vec<&str> {
    let points = super::read::items(object, "/status/loadBalancer/ingress").iter();
    let name = |point| match text(point, "/ip") {
        "" => text(point, "/hostname"),
        address => address,
    };

    let mut all: Vec<&str> = points.map(name).filter(|name| !name.is_empty()).collect();
    all.sort_unstable();
    all.dedup();
    all
}

/// Formats the time from `time` (RFC 3339) to `now`. Returns [`UNKNOWN`] if `time` is missing or invalid.
#[must_use]
pub fn age(time: &str, now: Timestamp) -> String {
    match time.parse::<Timestamp>() {
        Ok(then) => human_duration(now.duration_since(then).as_millis() as i64),
        Err(_) => UNKNOWN.to_owned(),
    }
}

/// Formats a duration with at most two units, as kubectl prints ages. Up to two seconds in the future is treated as
/// clock skew.
#[must_use]
pub fn human_duration(millis: i64) -> String {
    let seconds = millis / 1000;
    let minutes = seconds / 60;
    let hours = seconds / 3600;
    let days = hours / 24;
    let years = hours / 24 / 365;

    match seconds {
        ..-1 => "<invalid>".to_owned(),
        -1 => "0s".to_owned(),
        0..120 => format!("{seconds}s"),
        _ if minutes < 10 => two_units(minutes, "m", seconds % 60, "s"),
        _ if minutes < 180 => format!("{minutes}m"),
        _ if hours < 8 => two_units(hours, "h", minutes % 60, "m"),
        _ if hours < 48 => format!("{hours}h"),
        _ if hours < 24 * 8 => two_units(days, "d", hours % 24, "h"),
        _ if hours < 24 * 365 * 2 => format!("{days}d"),
        _ if hours < 24 * 365 * 8 => two_units(years, "y", days % 365, "d"),
        _ => format!("{years}y"),
    }
}

fn two_units(major: i64, major_unit: &str, minor: i64, minor_unit: &str) -> String {
    match minor {
        0 => format!("{major}{major_unit}"),
        _ => format!("{major}{major_unit}{minor}{minor_unit}"),
    }
}
