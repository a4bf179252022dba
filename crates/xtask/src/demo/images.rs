//! The demo's images: the example app, and a shell for the client pod.

use std::path::Path;

use anyhow::{Context, Result};
use serde_json::json;
use testkit::image::Image;

use super::sandbox::Sandbox;
use crate::build;

/// The image of the example app.
const HELLO: &str = "example.local/hello:1";

/// An image with a shell.
pub(super) const BUSYBOX: &str = "example.local/busybox:1";

/// Builds the images and imports them on every node.
pub(super) fn import(root: &Path, sandbox: &Sandbox) -> Result<String> {
    let program = build::build_static(root, "hello")?;
    let content = std::fs::read(&program).with_context(|| program.display().to_string())?;
    let dir = root.join("target/images");
    std::fs::create_dir_all(&dir)?;
    let (hello, busybox) = (dir.join("hello.tar"), dir.join("busybox.tar"));
    Image::new(HELLO).file("hello", &content, 0o755)?.set("Entrypoint", json!(["/hello"])).write(&hello)?;
    Image::busybox(BUSYBOX)?.write(&busybox)?;
    for node in sandbox.names()? {
        sandbox.on(&node, &["image", "import", &hello.to_string_lossy(), &busybox.to_string_lossy()])?;
    }
    Ok(format!("{HELLO}, {} KiB", content.len() >> 10))
}
