//! Table columns of Events, shared by both versions.

use api_json::Value;
use jiff::Timestamp;

use crate::kinds::Column;
use crate::kinds::columns::{NAME, UNKNOWN, age};
use crate::kinds::read::text;

/// JSON pointers to the fields whose names differ between the versions.
struct FieldPointers {
    first: &'static str,
    last: &'static str,
    count: &'static str,
    object: &'static str,
    message: &'static str,
    source: &'static str,
    reporter: &'static str,
}

const CORE: FieldPointers = FieldPointers {
    first: "/firstTimestamp",
    last: "/lastTimestamp",
    count: "/count",
    object: "/involvedObject",
    message: "/message",
    source: "/source",
    reporter: "/reportingComponent",
};

const EVENTS: FieldPointers = FieldPointers {
    first: "/deprecatedFirstTimestamp",
    last: "/deprecatedLastTimestamp",
    count: "/deprecatedCount",
    object: "/regarding",
    message: "/note",
    source: "/deprecatedSource",
    reporter: "/reportingController",
};

macro_rules! columns {
    ($names:expr) => {
        &[
            Column::text("Last Seen", "Time since the event last occurred.", 0, |event, now| {
                $names.last_seen(event, now).into()
            }),
            Column::text("Type", "Normal or Warning.", 0, |event, _| text(event, "/type").into()),
            Column::text("Reason", "A short, machine-readable reason.", 0, |event, _| text(event, "/reason").into()),
            Column::text("Object", "The object that the event is about.", 0, |event, _| $names.target(event).into()),
            Column::text("Subobject", "The part of the object that the event is about.", 1, |event, _| {
                $names.sub_object(event).into()
            }),
            Column::text("Source", "The component that reported the event.", 1, |event, _| $names.source(event).into()),
            Column::text("Message", "A description of the event.", 0, |event, _| {
                text(event, $names.message).trim().into()
            }),
            Column::text("First Seen", "Time since the event first occurred.", 1, |event, now| {
                $names.first_seen(event, now).into()
            }),
            Column::text("Count", "The number of times the event has occurred.", 1, |event, _| {
                $names.count(event).into()
            }),
            Column { priority: 1, ..NAME },
        ]
    };
}

/// Columns of core v1 Events.
pub(super) const CORE_COLUMNS: &[Column] = columns!(CORE);

/// Columns of events.k8s.io/v1 Events.
pub(super) const COLUMNS: &[Column] = columns!(EVENTS);

impl FieldPointers {
    fn first_seen(&self, event: &Value, now: Timestamp) -> String {
        match age(text(event, self.first), now) {
            unknown if unknown == UNKNOWN => age(text(event, "/eventTime"), now),
            known => known,
        }
    }

    fn last_seen(&self, event: &Value, now: Timestamp) -> String {
        if event.get("series").is_some_and(Value::is_object) {
            return age(text(event, "/series/lastObservedTime"), now);
        }
        match age(text(event, self.last), now) {
            unknown if unknown == UNKNOWN => self.first_seen(event, now),
            known => known,
        }
    }

    fn count(&self, event: &Value) -> i64 {
        let number = |pointer: &str| event.pointer(pointer).and_then(Value::as_i64).unwrap_or_default();
        if event.get("series").is_some_and(Value::is_object) {
            number("/series/count")
        } else {
            number(self.count).max(1)
        }
    }

    fn target(&self, event: &Value) -> String {
        let object = event.pointer(self.object).unwrap_or(&Value::Null);
        let kind = text(object, "/kind").to_lowercase();
        match text(object, "/name") {
            "" => kind,
            name => format!("{kind}/{name}"),
        }
    }

    fn sub_object<'a>(&self, event: &'a Value) -> &'a str {
        event.pointer(self.object).map_or("", |object| text(object, "/fieldPath"))
    }

    /// Formats the Source cell as `component, host`. Each falls back to the newer `reporting*` field.
    fn source(&self, event: &Value) -> String {
        let source = event.pointer(self.source).unwrap_or(&Value::Null);
        let source_or_event_field = |first: &'static str, second: &str| match text(source, first) {
            "" => text(event, second).to_owned(),
            value => value.to_owned(),
        };
        let component = source_or_event_field("/component", self.reporter);
        match source_or_event_field("/host", "/reportingInstance").as_str() {
            "" => component,
            host => format!("{component}, {host}"),
        }
    }
}
