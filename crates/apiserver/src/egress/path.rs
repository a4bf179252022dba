//! Normalizes the paths of outgoing requests.

/// Removes empty segments and resolves `.` and `..`, even if percent-encoded, without going above the root. Keeps a
/// trailing slash.
pub(crate) fn clean(path: &str) -> String {
    let mut segments: Vec<&str> = Vec::new();
    for segment in path.split('/') {
        match segment.to_ascii_lowercase().replace("%2e", ".").as_str() {
            "" | "." => {}
            ".." => _ = segments.pop(),
            _ => segments.push(segment),
        }
    }

    if path.is_empty() {
        return String::new();
    }
    let slash = if path.ends_with('/') && !segments.is_empty() { "/" } else { "" };
    format!("/{}{slash}", segments.join("/"))
}

/// Normalizes the path of a webhook's URL as client-go does, which also drops a trailing slash. Such a URL has no query.
pub(super) fn clean_webhook_url(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));

    format!("{scheme}://{authority}/{}", clean(path).trim_matches('/'))
}
