//! The tracing span that says which request a log line belongs to.

use auth::Attributes;
use tracing::field::Empty;
use tracing::{Span, warn_span};

/// Bytes of each field. An unauthenticated client chooses the text, and every log line repeats it.
const FIELD_BYTES_MAX: usize = 256;

/// Creates the span of a request. The filter chain records `user` after authentication.
///
/// The query and the path of a proxied request are left out, because they can hold credentials. The fields are recorded
/// as strings, which the log escapes. The level is `warn` because that is the default on a terminal.
pub(super) fn for_request(request: &Attributes<'_>) -> Span {
    let path = if request.is_resource { "" } else { request.path };

    warn_span!(
        "request",
        verb = field(request.verb),
        resource = field(request.resource),
        subresource = field(request.subresource),
        namespace = field(request.namespace),
        name = field(request.name),
        path = field(path),
        user = Empty,
    )
}

/// Truncates a value. Returns `None` for an empty one, which omits the field.
fn field(text: &str) -> Option<&str> {
    (!text.is_empty()).then(|| &text[..text.floor_char_boundary(FIELD_BYTES_MAX)])
}

#[cfg(test)]
mod tests {
    use std::io::{self, Read};
    use std::sync::Mutex;

    use auth::User;

    use super::*;

    /// Returns the log after one warning within the span of a request.
    fn log_within(request: &Attributes<'_>) -> String {
        let (mut reader, writer) = io::pipe().unwrap();
        let subscriber =
            tracing_subscriber::fmt().with_env_filter("warn").with_ansi(false).with_writer(Mutex::new(writer)).finish();
        tracing::subscriber::with_default(subscriber, || {
            for_request(request).record("user", "ada").in_scope(|| tracing::warn!("event"))
        });

        let mut log = String::new();
        reader.read_to_string(&mut log).unwrap();
        log
    }

    #[test]
    fn log_line_names_the_request_with_escaped_and_bounded_text() {
        let user = User::default();
        let pod = Attributes::resource(&user, "get", "", "pods", "shop", "a\n\"b");
        let log = log_within(&Attributes { path: "/proxy/token", ..pod });
        let expected = r#"request{verb="get" resource="pods" namespace="shop" name="a\n\"b" user="ada"}"#;
        assert!(log.contains(expected), "{log}");

        let path = format!("/{}", "é".repeat(FIELD_BYTES_MAX));
        let log = log_within(&Attributes::path(&user, "get", &path));
        assert!(log.contains(&format!("path=\"{}\"", &path[..FIELD_BYTES_MAX - 1])), "{log}");
    }
}
