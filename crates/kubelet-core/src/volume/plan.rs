//! Computes the desired state of one volume.

use std::collections::BTreeMap;

use api_views::{Container, ProjectedVolumeSource};
use jiff::Timestamp;

use super::content::Selection;
use super::location::locate;
use super::pod_certificate::{self, SourceId};
use super::{Content, File, Medium, Source, Volume, VolumeError, content, empty_dir, nesting, token, trust_bundle};
use crate::env::Sources;
use crate::observed::Token;
use crate::text::fingerprint;

/// Returns the desired state of a volume. `tokens` are those that the pod already has.
///
/// # Errors
/// Fails if an object that the volume needs is unknown or missing, or if this node cannot provide the volume.
pub fn plan(
    sources: &Sources<'_>,
    spec: &api_views::Volume,
    tokens: &BTreeMap<String, Token>,
    now: Timestamp,
) -> Result<Volume, VolumeError> {
    let location = locate(sources, spec)?;
    let mut source = match location.source {
        Some(source) => source,
        None => inline_source(sources, spec)?,
    };

    if let Source::Files { files, .. } = &mut source {
        token::mark_due(files, tokens, now);
    }

    let takes_group = match source {
        Source::Host { .. } | Source::Image { .. } | Source::Nfs { .. } => false,
        Source::Persistent { .. } => !location.read_only && !location.ignores_fs_group,
        Source::Empty { .. } | Source::Files { .. } | Source::Csi(_) => true,
    };
    let fs_group = if takes_group { sources.pod.spec().security_context().fs_group_opt() } else { None };

    Ok(Volume {
        name: spec.name().to_owned(),
        path: location.path,
        source,
        fs_group: fs_group.and_then(|id| u32::try_from(id).ok()),
        export: location.export,
    })
}

/// Returns whether a container mounts a volume, uses it as a device or reads an env file from it.
pub(crate) fn is_used_by(container: &Container, volume: &str) -> bool {
    let mut env_files = container.env().iter().filter_map(|variable| variable.value_from().file_key_ref_opt());

    container.volume_mounts().iter().any(|mount| mount.name() == volume)
        || container.volume_devices().iter().any(|device| device.name() == volume)
        || env_files.any(|file| file.volume_name() == volume)
}

/// Returns the source of an `emptyDir` or image volume, or of a volume whose files the kubelet generates.
fn inline_source(sources: &Sources<'_>, spec: &api_views::Volume) -> Result<Source, VolumeError> {
    if let Some(empty_dir) = spec.empty_dir_opt() {
        return Ok(Source::Empty { medium: empty_dir::medium(sources, empty_dir)? });
    }

    if let Some(image) = spec.image_opt() {
        let secrets = sources.pod.spec().image_pull_secrets().iter().map(|secret| secret.name().to_owned());
        return Ok(Source::Image {
            reference: image.reference().to_owned(),
            policy: image.pull_policy().to_owned(),
            secrets: secrets.filter(|name| !name.is_empty()).collect(),
        });
    }

    let files = if let Some(config_map) = spec.config_map_opt() {
        let selection =
            Selection { name: config_map.name(), items: config_map.items(), optional: config_map.optional() };
        content::config_map(sources, selection, config_map.default_mode_opt())?
    } else if let Some(secret) = spec.secret_opt() {
        let selection = Selection { name: secret.secret_name(), items: secret.items(), optional: secret.optional() };
        content::secret(sources, selection, secret.default_mode_opt())?
    } else if let Some(downward) = spec.downward_api_opt() {
        content::downward(sources, downward.items(), downward.default_mode_opt())?
    } else if let Some(projected) = spec.projected_opt() {
        projected_files(sources, spec.name(), projected)?
    } else {
        return Err(VolumeError::NoDriver);
    };

    Ok(Source::Files {
        files: content::normalize(files),
        medium: if spec.config_map_opt().is_some() { Medium::Disk } else { empty_dir::memory(sources, None) },
        mount_points: nesting::mount_points(sources.pod, spec.name()),
    })
}

fn projected_files(
    sources: &Sources<'_>,
    volume: &str,
    spec: &ProjectedVolumeSource,
) -> Result<Vec<File>, VolumeError> {
    let mode = spec.default_mode_opt();

    let mut files = Vec::new();
    for (index, projection) in spec.sources().iter().enumerate() {
        if let Some(config_map) = projection.config_map_opt() {
            let selection =
                Selection { name: config_map.name(), items: config_map.items(), optional: config_map.optional() };
            files.extend(content::config_map(sources, selection, mode)?);
        }
        if let Some(secret) = projection.secret_opt() {
            let selection = Selection { name: secret.name(), items: secret.items(), optional: secret.optional() };
            files.extend(content::secret(sources, selection, mode)?);
        }
        if let Some(downward) = projection.downward_api_opt() {
            files.extend(content::downward(sources, downward.items(), mode)?);
        }
        if let Some(token) = projection.service_account_token_opt() {
            files.push(token::file(sources.pod, volume, token, mode));
        }
        if let Some(bundle) = projection.cluster_trust_bundle_opt() {
            files.push(trust_bundle::file(sources, bundle, mode)?);
        }
        if let Some(certificate) = projection.pod_certificate_opt() {
            let id = SourceId { volume: volume.to_owned(), index };
            files.extend(pod_certificate::files(sources, &id, certificate, mode)?);
        }
    }

    Ok(files)
}

impl Volume {
    /// Returns a hash of the desired state. It does not depend on whether a token is due.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        let Source::Files { files, mount_points, .. } = &self.source else {
            return fingerprint(&[format!("{self:?}").as_bytes()]);
        };

        // Modes, owners and token requests come from immutable parts of the pod spec.
        let mount_points = format!("{mount_points:?}");
        let mut parts = vec![mount_points.as_bytes()];
        for file in files {
            parts.push(file.path.as_bytes());
            parts.push(match &file.content {
                Content::Bytes(bytes) => bytes,
                Content::Token(request) => request.key.as_bytes(),
            });
        }

        fingerprint(&parts)
    }
}
