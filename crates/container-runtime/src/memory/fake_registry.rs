//! The fake runtime's registries.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::json;

use crate::{Credentials, Image, ImageConfig, PullError};

/// Published images and the credentials that they require.
#[derive(Debug, Default)]
pub(super) struct FakeRegistry {
    images: BTreeMap<String, PublishedImage>,
}

#[derive(Debug)]
struct PublishedImage {
    image: Image,
    /// `None` for a public image.
    credentials: Option<Credentials>,
}

impl FakeRegistry {
    pub(super) fn add(&mut self, image: Image, credentials: Option<Credentials>) {
        self.images.insert(image.reference.clone(), PublishedImage { image, credentials });
    }

    /// Responds like a registry. A registry exists if it has any image.
    pub(super) fn find(&self, reference: String, credentials: Option<&Credentials>) -> Result<Image, PullError> {
        match self.images.get(&reference) {
            Some(PublishedImage { image, credentials: None }) => Ok(image.clone()),
            Some(published) if published.credentials.as_ref() == credentials => Ok(published.image.clone()),
            Some(_) => Err(PullError::Unauthorized { reference, reason: "authorization failed".to_owned() }),
            None if self.images.keys().any(|published| host(published) == host(&reference)) => {
                Err(PullError::NotFound { reference })
            }
            None => {
                let reason = format!("dial tcp: lookup {}: no such host", host(&reference));
                Err(PullError::Unreachable { reference, reason })
            }
        }
    }
}

/// Returns a fake image's only blob, its configuration.
pub(super) fn bytes(config: &ImageConfig) -> Bytes {
    let ImageConfig { entrypoint, command, env, working_dir, user, stop_signal, volumes } = config;
    let volumes: serde_json::Map<_, _> = volumes.iter().map(|path| (path.clone(), json!({}))).collect();
    let run = json!({
        "Entrypoint": entrypoint, "Cmd": command, "Env": env, "WorkingDir": working_dir, "User": user,
        "StopSignal": stop_signal, "Volumes": volumes,
    });
    json!({ "config": run, "rootfs": {} }).to_string().into()
}

fn host(reference: &str) -> &str {
    reference.split('/').next().unwrap_or_default()
}
