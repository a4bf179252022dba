//! Exposes private functions to the fuzz targets in `tests/fuzz`. Not for other use.

/// Parses an image reference and returns its full form, or `None` if it is invalid.
pub fn reference(text: &str) -> Option<String> {
    image_format::reference::parse(text).ok().map(|reference| reference.to_string())
}

/// Parses text as each file that creating or collecting a container reads: SELinux contexts, a shim's command line, and
/// an image's users and groups.
pub fn container_files(text: &str) {
    let _ = crate::linux::selinux::parse_contexts(text);
    let _ = crate::containerd::ShimProcess::parse(rustix::process::Pid::INIT, text);

    let users = crate::oci::UserDatabase { passwd: text.to_owned(), group: text.to_owned() };
    let _ = users.resolve(&crate::Security::default(), text.lines().next().unwrap_or_default());
}

/// Parses `bytes` as a challenge and as each document that a registry serves.
pub fn registry_response(bytes: &[u8]) {
    use image_format::spec::{Index, Manifest};

    if let Ok(value) = http::HeaderValue::from_bytes(bytes) {
        let headers = http::HeaderMap::from_iter([(http::header::WWW_AUTHENTICATE, value)]);
        crate::image::registry::challenge::choose(&headers);
    }

    _ = image_format::go_json::from_slice(bytes).map(Index::select);
    _ = image_format::go_json::from_slice::<Manifest>(bytes);
    _ = crate::image::parse_configuration(bytes);
}

/// Parses `bytes` as k3s's `registries.yaml`.
pub fn registries_file(bytes: &[u8]) {
    _ = crate::image::registry::k3s::RegistriesFile::parse(bytes, "registries.yaml".as_ref());
}
