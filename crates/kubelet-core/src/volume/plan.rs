//! Computes the desired state of a pod's volumes.

use std::path::PathBuf;
use std::time::Duration;

use api::gotext::quote;
use api::quantity::Quantity;
use jiff::Timestamp;

use super::content::{self, DEFAULT_MODE};
use super::location::{NO_DRIVER, check, locate};
use super::{Content, File, Medium, Source, TokenRequest, Volume, VolumeSet};
use crate::env::Sources;
use crate::model::{EmptyDir, Pod, Projected, TokenSource};
use crate::observed::{Observed, Token};
use crate::resources::{memory_limit, quantity};
use crate::text::{between, fingerprint, later};

/// A token is renewed at this age at the latest.
const TOKEN_AGE_MAX: Duration = Duration::from_secs(24 * 3_600);

/// A token is renewed after this percentage of its lifetime.
const TOKEN_LIFE_PERCENT: u32 = 80;

/// The default token lifetime, in seconds.
const TOKEN_SECONDS: i64 = 3_600;

/// Upstream's mode for token files in pods with an `fsGroup` or a single user.
const TOKEN_MODE: u32 = 0o600;

/// The reason why a volume cannot be set up yet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VolumeError {
    /// A referenced object has not been fetched yet. Plan again once it has.
    #[error("waiting for {0}")]
    Waiting(String),
    /// A referenced object is missing, or the volume is invalid.
    #[error("{0}")]
    Failed(String),
}

/// When the next token renewal is due.
pub type RefreshAt = Option<Timestamp>;

/// Returns all of a pod's volumes and the time of the next token renewal.
///
/// # Errors
/// Returns the name and error of the first volume that cannot be set up.
pub fn plan(
    sources: &Sources<'_>,
    observed: &Observed,
    now: Timestamp,
) -> Result<(VolumeSet, RefreshAt), (String, VolumeError)> {
    let pod = sources.pod;
    let mut volumes = Vec::new();
    let mut refresh: RefreshAt = None;
    for spec in &pod.spec.volumes {
        let named = |error| (spec.name.clone(), error);
        let location = locate(sources, spec).map_err(named)?;
        let (source, at) = match location.source {
            Some(source) => (source, None),
            None => source(sources, spec, observed, now).map_err(named)?,
        };
        refresh = [refresh, at].into_iter().flatten().min();
        volumes.push(volume(pod, spec, location.path, source));
    }
    let fingerprint = fingerprint_of(&volumes);
    Ok((VolumeSet { volumes, fingerprint }, refresh))
}

fn volume(pod: &Pod, spec: &crate::model::Volume, path: PathBuf, source: Source) -> Volume {
    let fs_group = pod.spec.security_context.fs_group;
    let fs_group =
        fs_group.filter(|_| !matches!(source, Source::Host { .. } | Source::Image { .. } | Source::Nfs { .. }));
    let fs_group = fs_group.and_then(|id| u32::try_from(id).ok());
    Volume { name: spec.name.clone(), path, source, fs_group }
}

/// Returns the pod's CSI volumes that can currently be resolved.
#[must_use]
pub fn csi_volumes(sources: &Sources<'_>) -> Vec<Volume> {
    let of_driver = |spec: &crate::model::Volume| {
        let location = locate(sources, spec).ok()?;
        let source = location.source.filter(|source| matches!(source, Source::Csi(_)))?;
        Some(volume(sources.pod, spec, location.path, source))
    };
    sources.pod.spec.volumes.iter().filter_map(of_driver).collect()
}

fn source(
    sources: &Sources<'_>,
    spec: &crate::model::Volume,
    observed: &Observed,
    now: Timestamp,
) -> Result<(Source, RefreshAt), VolumeError> {
    let mode = |mode: Option<u32>| mode.unwrap_or(DEFAULT_MODE);
    let files = |files, memory| (Source::Files { files, memory }, None);
    Ok(if let Some(one) = &spec.empty_dir {
        (empty(sources, one)?, None)
    } else if let Some(one) = &spec.host_path {
        (Source::Host { check: check(&one.kind) }, None)
    } else if let Some(one) = &spec.config_map {
        files(content::config_map(sources, one, mode(one.default_mode))?, false)
    } else if let Some(one) = &spec.secret {
        files(content::secret(sources, one, mode(one.default_mode))?, true)
    } else if let Some(one) = &spec.downward_api {
        files(content::downward(sources, &one.items, mode(one.default_mode))?, true)
    } else if let Some(one) = &spec.projected {
        projected(sources, &spec.name, one, observed, now)?
    } else if let Some(one) = &spec.image {
        let secrets = sources.pod.spec.image_pull_secrets.iter().map(|secret| secret.name.clone()).collect();
        (Source::Image { reference: one.reference.clone(), policy: one.pull_policy.clone(), secrets }, None)
    } else {
        return Err(VolumeError::Failed(NO_DRIVER.to_owned()));
    })
}

fn empty(sources: &Sources<'_>, spec: &EmptyDir) -> Result<Source, VolumeError> {
    let medium = medium(sources.pod, &spec.medium)?;
    let memory = medium == Medium::Memory;
    let limit = spec.limit().map(|limit| limit.value());
    // A tmpfs counts toward its writers' memory, so the pod's limit and the node's allocatable memory also bound it.
    let pods = quantity(&sources.node.allocatable, "memory").map(|all| all.value()).filter(|all| *all > 0);
    let bounds = [memory_limit(sources.pod), pods].into_iter().flatten().filter(|_| memory);
    Ok(Source::Empty { medium, size_bytes_max: bounds.chain(limit).min() })
}

/// Parses `emptyDir.medium`. `HugePages` without a size uses the page size that the pod requests.
fn medium(pod: &Pod, name: &str) -> Result<Medium, VolumeError> {
    const PAGES: &str = "HugePages";
    let requested_size = || {
        let names = pod.all_containers().flat_map(|(_, one)| one.resources.requests.keys());
        names.filter_map(|name| name.strip_prefix("hugepages-")).map(str::to_owned).next()
    };
    let size = match name {
        "Memory" => return Ok(Medium::Memory),
        PAGES => requested_size(),
        other => match other.strip_prefix(PAGES) {
            Some(size) => size.strip_prefix('-').map(str::to_owned),
            None => return Ok(Medium::Disk),
        },
    };
    let bytes =
        size.and_then(|size| u64::try_from(size.parse::<Quantity>().ok()?.value()).ok()).filter(|size| *size > 0);
    bytes.map(Medium::HugePages).ok_or_else(|| {
        VolumeError::Failed(format!("medium {}: no container in the pod requests huge pages", quote(name)))
    })
}

fn projected(
    sources: &Sources<'_>,
    volume: &str,
    spec: &Projected,
    observed: &Observed,
    now: Timestamp,
) -> Result<(Source, RefreshAt), VolumeError> {
    let mode = spec.default_mode.unwrap_or(DEFAULT_MODE);
    let mut files: Vec<File> = Vec::new();
    let mut refresh: RefreshAt = None;
    for part in &spec.sources {
        let mut found = Vec::new();
        if let Some(one) = &part.config_map {
            found.extend(content::config_map(sources, one, mode)?);
        }
        if let Some(one) = &part.secret {
            found.extend(content::secret(sources, one, mode)?);
        }
        if let Some(one) = &part.downward_api {
            found.extend(content::downward(sources, &one.items, mode)?);
        }
        if let Some(one) = &part.service_account_token {
            let key = format!("{volume}/{}", one.path);
            let token = observed.tokens.get(&key);
            let due = token.map(refresh_at);
            refresh = [refresh, due].into_iter().flatten().min();
            found.push(token_file(sources.pod, one, key, mode, due.is_some_and(|due| due <= now)));
        }
        for file in found {
            files.retain(|old| old.path != file.path);
            files.push(file);
        }
    }
    Ok((Source::Files { files, memory: true }, refresh))
}

/// Returns when a token must be renewed: at 80% of its lifetime, or after a day.
#[must_use]
pub fn refresh_at(token: &Token) -> Timestamp {
    let life = between(token.issued_at, token.expires_at);
    later(token.issued_at, (life * TOKEN_LIFE_PERCENT / 100).min(TOKEN_AGE_MAX))
}

fn token_file(pod: &Pod, spec: &TokenSource, key: String, mode: u32, renew: bool) -> File {
    let owner = sole_user(pod);
    let private = owner.is_some() || pod.spec.security_context.fs_group.is_some();
    let request = TokenRequest {
        key,
        service_account: Some(&pod.spec.service_account_name)
            .filter(|name| !name.is_empty())
            .map_or("default", |name| name)
            .to_owned(),
        audience: Some(spec.audience.clone()).filter(|audience| !audience.is_empty()),
        expiration_seconds: spec.expiration_seconds.unwrap_or(TOKEN_SECONDS),
        renew,
    };
    File {
        path: spec.path.clone(),
        mode: if private { TOKEN_MODE } else { mode },
        owner,
        content: Content::Token(request),
    }
}

/// Returns the UID if all containers run as the same user.
fn sole_user(pod: &Pod) -> Option<u32> {
    let all = &pod.spec.security_context;
    let mut users = pod.all_containers().map(|(_, one)| one.security_context.run_as_user.or(all.run_as_user));
    let first = users.next()??;
    users.all(|user| user == Some(first)).then_some(first).and_then(|user| u32::try_from(user).ok())
}

fn fingerprint_of(volumes: &[Volume]) -> u64 {
    let mut parts: Vec<Vec<u8>> = Vec::new();
    for volume in volumes {
        parts.push(format!("{} {:?} {:?}", volume.name, volume.path, volume.fs_group).into_bytes());
        let Source::Files { files, .. } = &volume.source else {
            parts.push(format!("{:?}", volume.source).into_bytes());
            continue;
        };
        for file in files {
            parts.push(format!("{} {} {:?}", file.path, file.mode, file.owner).into_bytes());
            parts.push(match &file.content {
                Content::Bytes(bytes) => bytes.clone(),
                // A token that is due for renewal changes the fingerprint.
                Content::Token(request) => format!("{request:?}").into_bytes(),
            });
        }
    }
    let parts: Vec<&[u8]> = parts.iter().map(Vec::as_slice).collect();
    fingerprint(&parts).max(1)
}
