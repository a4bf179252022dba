//! Image pull policy and pull backoff.
//!
//! See <https://kubernetes.io/docs/concepts/containers/images/>. For images that were pulled with credentials
//! (KEP-2535), see <https://kubernetes.io/docs/concepts/containers/images/#ensureimagepullcredentialverification>.

use std::time::Duration;

use api::gotext::quote;
use api_views::Container;
use jiff::Timestamp;

use crate::observed::Image;
use crate::pod_history::{Backoff, exponential_delay};
use crate::text::later;

/// Delay after the first failed pull. It doubles with each failure, as upstream.
pub const BACKOFF_FIRST: Duration = Duration::from_secs(10);

/// Maximum delay between pulls.
pub const BACKOFF_MAX: Duration = Duration::from_secs(300);

/// Maximum length of a reference: enough for a host, a 255-byte path and a digest.
const REFERENCE_MAX: usize = 1_024;

const TAG_BYTES_MAX: usize = 128;

const DIGEST_DIGITS_MIN: usize = 32;

/// What to do about the image of a container that is about to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The image is available.
    Present,
    /// Pull the image.
    Pull,
    /// The container must wait.
    Wait {
        /// The waiting reason, such as `ImagePullBackOff`.
        reason: &'static str,
        /// The waiting message.
        message: String,
        /// When to retry, if a retry can help.
        until: Option<Timestamp>,
    },
}

/// Decides whether to pull a container's image. `pulled` means that it was already pulled for this attempt.
#[must_use]
pub fn decide(
    container: &Container,
    present: Option<&Image>,
    pulled: bool,
    backoff: Option<&Backoff>,
    now: Timestamp,
) -> Decision {
    let image = container.image();
    if !is_reference(image) {
        return Decision::Wait { reason: "InvalidImageName", message: invalid_name_message(image), until: None };
    }

    let is_usable = present.is_some_and(|local| !local.withheld);
    match policy(container) {
        "Never" | "IfNotPresent" if is_usable => return Decision::Present,
        "Never" => {
            let message = format!("Container image {} is not present with pull policy of Never", quote(image));
            return Decision::Wait { reason: "ErrImageNeverPull", message, until: None };
        }
        _ => {}
    }
    if pulled && present.is_some() {
        return Decision::Present;
    }

    if let Some(backoff) = backoff
        && let Some(until) = backoff.active_until(now)
    {
        let message = format!("Back-off pulling image {}: ErrImagePull: {}", quote(image), backoff.message);
        return Decision::Wait { reason: "ImagePullBackOff", message, until: Some(until) };
    }

    Decision::Pull
}

fn invalid_name_message(image: &str) -> String {
    let path = path(image);
    let detail = if path.to_lowercase() == path {
        String::new()
    } else {
        format!(": repository name ({path}) must be lowercase")
    };

    let name = quote(image);
    format!(
        "Failed to apply default image tag {name}: couldn't parse image name {name}: invalid reference format{detail}"
    )
}

/// Returns `imagePullPolicy`, or the API server's default if it is unset.
pub(crate) fn policy(container: &Container) -> &str {
    if !container.image_pull_policy().is_empty() {
        return container.image_pull_policy();
    }

    let (name, tag) = split_tag(container.image());
    let is_pinned = name.contains('@') || tag.is_some_and(|tag| tag != "latest");
    if is_pinned { "IfNotPresent" } else { "Always" }
}

/// Splits a reference into its name and tag.
fn split_tag(reference: &str) -> (&str, Option<&str>) {
    match reference.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => (name, Some(tag)),
        _ => (reference, None),
    }
}

/// Returns a reference without its tag and digest. Credentials apply per repository.
#[must_use]
pub fn repository(reference: &str) -> &str {
    split_tag(reference.split('@').next().unwrap_or_default()).0
}

/// Returns the `imageID`: the repository and digest.
#[must_use]
pub fn id(reference: &str, digest: &str) -> String {
    format!("{}@{digest}", repository(reference))
}

/// Records a failed pull.
pub(crate) fn record_pull_failure(backoff: &mut Backoff, message: String, now: Timestamp) {
    // Reset the backoff if the last failure was long ago.
    if backoff.last_at.is_some_and(|last| crate::text::between(last, now) > BACKOFF_MAX * 2) {
        backoff.failures = 0;
    }

    let wait = exponential_delay(BACKOFF_FIRST, backoff.failures, BACKOFF_MAX);
    *backoff = Backoff {
        failures: backoff.failures.saturating_add(1),
        last_at: Some(now),
        until: Some(later(now, wait)),
        message,
        reported: false,
    };
}

/// Returns whether the first component of a name is a registry rather than a part of the path.
fn names_registry(component: &str) -> bool {
    component.contains(['.', ':']) || component == "localhost" || component.to_lowercase() != component
}

/// Returns the image's repository path as Docker normalizes it, without a tag.
fn path(image: &str) -> String {
    let path = match image.split_once('/') {
        Some((first, rest)) if names_registry(first) => rest.to_owned(),
        Some(_) => image.to_owned(),
        None => format!("library/{image}"),
    };

    path.split(':').next().unwrap_or_default().to_owned()
}

/// Returns whether `text` is a valid reference: `[host[:port]/]path[:tag][@digest]`. See
/// <https://github.com/distribution/reference>.
fn is_reference(text: &str) -> bool {
    if text.is_empty() || text.len() > REFERENCE_MAX {
        return false;
    }

    let (rest, digest) = match text.split_once('@') {
        Some((rest, digest)) => (rest, Some(digest)),
        None => (text, None),
    };
    let (name, tag) = split_tag(rest);

    is_name(name) && tag.is_none_or(is_tag) && digest.is_none_or(is_digest)
}

fn is_digest(digest: &str) -> bool {
    let Some((algorithm, hex)) = digest.split_once(':') else { return false };
    !algorithm.is_empty() && hex.len() >= DIGEST_DIGITS_MIN && hex.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn is_tag(tag: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    (1..=TAG_BYTES_MAX).contains(&tag.len()) && !tag.starts_with(['.', '-']) && tag.bytes().all(is_allowed)
}

fn is_name(name: &str) -> bool {
    match name.split_once('/') {
        Some((host, path)) if names_registry(host) => is_host(host) && path.split('/').all(is_component),
        _ => name.split('/').all(is_component),
    }
}

fn is_host(host: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-:[]".contains(&byte);
    !host.is_empty() && !host.starts_with(['.', '-']) && host.bytes().all(is_allowed)
}

/// Returns whether a path component is valid: lowercase letters and digits, separated by one dot, one or two
/// underscores, or any number of dashes.
fn is_component(component: &str) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    if !component.starts_with(is_alphanumeric) || !component.ends_with(is_alphanumeric) {
        return false;
    }

    let mut separators = component.split(is_alphanumeric).filter(|part| !part.is_empty());
    separators.all(|separator| matches!(separator, "." | "_" | "__") || separator.bytes().all(|byte| byte == b'-'))
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn validates_references() {
        for good in [
            "busybox",
            "busybox:1.36",
            "a/b/c",
            "localhost:5000/x:y",
            "reg.example/x@sha256:0123456789abcdef0123456789abcdef",
            "a__b/c--d.e",
            "[::1]:5000/x",
        ] {
            assert!(is_reference(good), "{good}");
        }
        for bad in ["", "UPPER", "a b", "a//b", "a:", "a:b:c", "-a", "a_", "a..b", "x@sha256:12", "a/:b", ":x"] {
            assert!(!is_reference(bad), "{bad}");
        }
    }

    #[test]
    fn follows_pull_policy() {
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let check = |image: &str, policy: &str, present: bool, pulled: bool, expect: &str| {
            let container = Container::from(json!({"image": image, "imagePullPolicy": policy}));
            let found = Image::default();
            let text = match decide(&container, present.then_some(&found), pulled, None, now) {
                Decision::Wait { reason, message, .. } => format!("{reason}: {message}"),
                other => format!("{other:?}"),
            };
            assert_eq!(text, expect, "{image} {policy}");
        };
        check("a:1", "IfNotPresent", true, false, "Present");
        check("a:1", "IfNotPresent", false, false, "Pull");
        check("a:1", "", true, false, "Present");
        check("a", "", true, false, "Pull");
        check("a", "Always", true, true, "Present");
        check("a", "Never", true, false, "Present");
        check(
            "a",
            "Never",
            false,
            false,
            "ErrImageNeverPull: Container image \"a\" is not present with pull policy of Never",
        );
        check(
            "a b",
            "Always",
            false,
            false,
            "InvalidImageName: Failed to apply default image tag \"a b\": couldn't parse image name \"a b\": invalid reference format",
        );
    }

    #[test]
    fn withheld_image_counts_as_absent_until_pulled() {
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let found = Image { withheld: true, ..Image::default() };
        let check = |policy: &str, pulled: bool, expect: &str| {
            let container = Container::from(json!({"image": "a:1", "imagePullPolicy": policy}));
            let text = format!("{:?}", decide(&container, Some(&found), pulled, None, now));
            assert!(text.contains(expect), "{policy} {pulled}: {text}");
        };
        check("IfNotPresent", false, "Pull");
        check("IfNotPresent", true, "Present");
        check("Always", false, "Pull");
        check("Never", false, "ErrImageNeverPull");
    }

    #[test]
    fn backoff_doubles_up_to_five_minutes() {
        let start: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let mut backoff = Backoff::default();
        let mut now = start;
        let mut waits = Vec::new();
        for _ in 0..7 {
            record_pull_failure(&mut backoff, "no".into(), now);
            let until = backoff.until.unwrap();
            waits.push(crate::text::between(now, until).as_secs());
            now = until;
        }
        assert_eq!(waits, [10, 20, 40, 80, 160, 300, 300]);
        let container = Container::from(json!({"image": "a:1"}));
        let message = "Back-off pulling image \"a:1\": ErrImagePull: no".to_owned();
        let expect = Decision::Wait { reason: "ImagePullBackOff", message, until: backoff.until };
        assert_eq!(decide(&container, None, false, Some(&backoff), start), expect);
        assert_eq!(decide(&container, None, false, Some(&backoff), now), Decision::Pull);
    }

    #[test]
    fn image_id_is_repository_and_digest() {
        assert_eq!(id("docker.io/library/busybox:latest", "sha256:1"), "docker.io/library/busybox@sha256:1");
        assert_eq!(id("r:5000/a@sha256:1", "sha256:1"), "r:5000/a@sha256:1");
    }
}
