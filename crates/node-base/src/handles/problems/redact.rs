//! Removes the parts of a message that can be secret. Problems reach every member, the log and the webhook.

const REDACTED: &str = "[redacted]";

/// How the message for an Ingress with an invalid annotation begins. The annotation's name and the reason follow.
const REFUSAL: &str = "not served: annotation ";

/// Returns the message without annotation values, and without the credentials and queries of URLs.
pub fn without_secrets(message: &str) -> String {
    let message = without_annotation_value(message).unwrap_or_else(|| message.to_owned());
    message.split(' ').map(without_credentials).collect::<Vec<_>>().join(" ")
}

/// If the message is about an invalid Ingress annotation and may quote its value, returns it without the reason. The
/// value can be a header with a token. The Ingress's Event, which only its namespace can read, has the full text.
fn without_annotation_value(message: &str) -> Option<String> {
    let (before, rest) = message.split_once(REFUSAL)?;
    let (annotation, why) = rest.split_once(": ")?;

    let may_quote_value = annotation.contains("snippet") || why.contains(['"', '`', '$']);
    may_quote_value.then(|| {
        format!("{before}{REFUSAL}{annotation} is invalid or not supported; see `kubectl describe` for the Ingress")
    })
}

/// If `word` is a URL, redacts its user information and its query.
fn without_credentials(word: &str) -> String {
    let Some((scheme, rest)) = word.split_once("://") else { return word.to_owned() };

    // A password may contain `?`, and a query may contain `@`. If they overlap, nothing is safe to keep.
    let start = rest.rfind('@').map_or(0, |at| at + 1);
    let end = rest.find('?').unwrap_or(rest.len());
    let Some(location) = rest.get(start..end) else { return format!("{scheme}://{REDACTED}") };

    let user = if start > 0 { format!("{REDACTED}@") } else { String::new() };
    let query = if end < rest.len() { format!("?{REDACTED}") } else { String::new() };
    format!("{scheme}://{user}{location}{query}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_secrets_and_keeps_the_rest() {
        for (message, kept) in [
            ("cannot reach http://ann:hunter2@proxy.test:3128/ now", "@proxy.test:3128/ now"),
            ("s3:https://s3.test/b?signature=hunter2 failed", "s3:https://s3.test/b?"),
            ("https://ann:hunter2?@hunter2", "https://"),
            (r#"not served: annotation auth-url: "ann:hunter2@a" is not a valid host; 503"#, "annotation auth-url"),
            ("not served: annotation server-snippet: set key; hunter2 is not supported; 503", "server-snippet"),
            ("not served: annotation auth-secret: Secret a/b does not exist; 503", "Secret a/b does not exist; 503"),
        ] {
            let redacted = without_secrets(message);
            assert!(redacted.contains(kept) && !redacted.contains("hunter2"), "{redacted}");
            assert_eq!(without_secrets(&redacted), redacted);
        }
    }
}
