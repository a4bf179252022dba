//! The demo's images: the example app, and a shell for the client pod and the notes app.

use std::path::Path;

use anyhow::Result;
use cluster::Sandbox;
use testkit::image::Image;

use crate::nodes::NODES;
use crate::{calls, notes};

/// The image of the example app.
const HELLO: &str = "example.local/hello:1";

/// An image with a shell.
pub(crate) const BUSYBOX: &str = "example.local/busybox:1";

/// Builds the images and imports them on every node.
pub(crate) fn import(program: &Path, sandbox: &Sandbox) -> Result<String> {
    let dir = tempfile::tempdir()?;
    let hello = dir.path().join("hello.tar");
    let busybox = dir.path().join("busybox.tar");

    Image::program(HELLO, program)?.write(&hello)?;
    Image::busybox(BUSYBOX)?
        .file("www/cgi-bin/call", calls::script().as_bytes(), 0o755)?
        .file("www/cgi-bin/note", notes::SCRIPT.as_bytes(), 0o755)?
        .write(&busybox)?;

    for node in NODES {
        sandbox.on(node, "image import").arg(&hello).arg(&busybox).run()?.prints(&[])?;
    }

    Ok(HELLO.to_owned())
}
