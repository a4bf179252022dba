//! The embedded files. They are compressed once, on the first request.

use std::collections::HashMap;
use std::io::Write;
use std::sync::LazyLock;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use sha2::{Digest, Sha256};

macro_rules! files {
    ($($name:literal),* $(,)?) => { &[$(($name, include_bytes!(concat!("../ui/", $name)))),*] };
}

/// Every file in the `ui` directory. `index.html` lists all scripts, so that the browser requests them in parallel.
const FILES: &[(&str, &[u8])] = files![
    "actions.js",
    "ansi.js",
    "api.js",
    "applications.js",
    "boot.js",
    "certificate.js",
    "chart.js",
    "claim.js",
    "create.js",
    "cron_job.js",
    "dialog.js",
    "diff.js",
    "dom.js",
    "drain.js",
    "edit.js",
    "events.js",
    "format.js",
    "frame.js",
    "grid.js",
    "history.js",
    "icon.svg",
    "index.html",
    "ingress.js",
    "kinds.js",
    "lists.js",
    "live.js",
    "log_archive.js",
    "logs.js",
    "main.js",
    "metrics.js",
    "morph.js",
    "network.js",
    "network_cards.js",
    "network_map.js",
    "network_model.js",
    "network_moves.js",
    "network_paths.js",
    "network_policy.js",
    "next_step.js",
    "object.js",
    "oidc.js",
    "outage.js",
    "overview.js",
    "palette.js",
    "parts.js",
    "pod.js",
    "polled.js",
    "revisions.js",
    "screen.js",
    "secrets.js",
    "sections.js",
    "sign_in.js",
    "style.css",
    "table.js",
    "terminal.js",
    "timeline.js",
    "volumes.js",
    "workloads.js",
    "yaml.js",
];

/// The number of bytes of a file's hash that make up its entity tag.
const ETAG_BYTES: usize = 8;

static COMPRESSED_FILES: LazyLock<HashMap<&str, File>> =
    LazyLock::new(|| FILES.iter().map(|(name, bytes)| (*name, File::new(name, bytes))).collect());

pub(crate) struct File {
    pub(crate) media_type: &'static str,
    pub(crate) plain: &'static [u8],
    pub(crate) gzipped: Bytes,
    /// The `ETag` header, including its quotes.
    pub(crate) etag: String,
}

impl File {
    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        COMPRESSED_FILES.get(name)
    }

    fn new(name: &str, plain: &'static [u8]) -> Self {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(plain).expect("writing into memory does not fail");
        let gzipped = encoder.finish().expect("writing into memory does not fail").into();

        let hash: String = Sha256::digest(plain).iter().take(ETAG_BYTES).map(|byte| format!("{byte:02X}")).collect();
        Self { media_type: media_type(name), plain, gzipped, etag: format!("\"{hash}\"") }
    }
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Limit on the compressed size of all files.
    const SIZE_MAX: usize = 200 << 10;

    #[test]
    fn serves_every_file_and_lists_every_script() {
        let page = std::str::from_utf8(COMPRESSED_FILES["index.html"].plain).unwrap();
        for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/ui")).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            assert!(File::named(&name).is_some(), "{name} is missing from FILES");
            if name.ends_with(".js") {
                assert!(page.contains(&format!("=\"{name}\"")), "index.html does not name {name}");
            }
        }

        let size: usize = COMPRESSED_FILES.values().map(|file| file.gzipped.len()).sum();
        assert!(size < SIZE_MAX, "{size} bytes");
    }
}
