//! Describes the service account tokens of projected volumes, and decides when they are renewed.

use std::collections::BTreeMap;
use std::time::Duration;

use api_views::{Pod, ServiceAccountTokenProjection};
use jiff::Timestamp;

use super::{Content, File, Source, TokenRequest, Volume};
use crate::observed::Token;
use crate::pod_spec::{Kind, PodContainers, defaults};
use crate::text::{between, later, seconds};

/// A token is renewed after this percentage of its lifetime.
const RENEWAL_PERCENT: u32 = 80;

/// The earliest renewal. To a node whose clock is far ahead, every new token has already expired.
const AGE_MIN: Duration = Duration::from_secs(10);

/// The latest renewal, as upstream.
const AGE_MAX: Duration = Duration::from_secs(24 * 3_600);

/// How much later than requested a token may expire. Beyond that, its issuer's clock was so far ahead that other API
/// servers reject the token as not yet valid.
const SKEW_MAX: Duration = Duration::from_secs(60);

/// When such a token is replaced.
const SKEWED_AGE: Duration = Duration::from_secs(30);

const DEFAULT_LIFETIME_SECONDS: i64 = 3_600;

/// The mode of a token or certificate in a pod with an `fsGroup` or a single user.
const PRIVATE_MODE: u32 = 0o600;

/// Returns when a token must be renewed.
pub(crate) fn refresh_at(token: &Token, request: &TokenRequest) -> Timestamp {
    let lifetime = between(token.issued_at, token.expires_at);
    if lifetime.saturating_sub(SKEW_MAX) > seconds(request.expiration_seconds) {
        return later(token.issued_at, SKEWED_AGE);
    }

    later(token.issued_at, (lifetime * RENEWAL_PERCENT / 100).clamp(AGE_MIN, AGE_MAX))
}

/// Describes the file of a projected ServiceAccount token. Its content is a request, which the kubelet sends later.
pub(super) fn file(pod: &Pod, volume: &str, spec: &ServiceAccountTokenProjection, mode: Option<i64>) -> File {
    let service_account = match pod.spec().service_account_name() {
        "" => "default",
        name => name,
    };
    let request = TokenRequest {
        key: format!("{volume}/{}", spec.path()),
        service_account: service_account.to_owned(),
        audience: Some(spec.audience().to_owned()).filter(|audience| !audience.is_empty()),
        expiration_seconds: spec.expiration_seconds_opt().unwrap_or(DEFAULT_LIFETIME_SECONDS),
        renew: false,
    };

    private_file(pod, spec.path(), mode, Content::Token(request))
}

/// Describes a file that only the pod's user or `fsGroup` can read, if the pod has one. Otherwise it gets `mode`.
pub(super) fn private_file(pod: &Pod, path: &str, mode: Option<i64>, content: Content) -> File {
    let owner = sole_user(pod);
    let is_private = owner.is_some() || pod.spec().security_context().fs_group_opt().is_some();
    let mode = if is_private { PRIVATE_MODE } else { defaults::file_mode(mode) };

    File { path: path.to_owned(), mode, owner, content }
}

/// Sets [`TokenRequest::renew`] for the tokens that are due.
pub(super) fn mark_due(files: &mut [File], tokens: &BTreeMap<String, Token>, now: Timestamp) {
    for file in files {
        if let Content::Token(request) = &mut file.content {
            // An issue time in the future means that the clock was set back.
            let is_due = |token: &Token| refresh_at(token, request) <= now || token.issued_at > later(now, AGE_MIN);
            request.renew = tokens.get(&request.key).is_some_and(is_due);
        }
    }
}

/// Returns the UID if all containers run as the same user. Debugging a pod does not change its token's owner.
fn sole_user(pod: &Pod) -> Option<u32> {
    let default = pod.spec().security_context().run_as_user_opt();
    let regular = pod.all_containers().filter(|(kind, _)| *kind != Kind::Ephemeral);
    let mut users = regular.map(|(_, container)| container.security_context().run_as_user_opt().or(default));

    let first = users.next()??;
    if users.any(|user| user != Some(first)) {
        return None;
    }

    u32::try_from(first).ok()
}

impl Volume {
    /// Returns the requests for the tokens in this volume.
    pub(crate) fn tokens(&self) -> impl Iterator<Item = &TokenRequest> {
        let files = match &self.source {
            Source::Files { files, .. } => files.as_slice(),
            _ => &[],
        };

        files.iter().filter_map(|file| match &file.content {
            Content::Token(request) => Some(request),
            Content::Bytes(_) => None,
        })
    }
}
