//! Builds the one layer that all images share: the stand-in, its libraries, some users, and files to mount over.

use std::{env, fs, io};

use anyhow::{Context, Result};
use compare::{CALL, MAIN, PAUSE};
use tar::{Builder, EntryType, Header};
use testkit::image::shared_libraries;

const FILES: [(&str, &str); 3] = [
    ("etc/passwd", "root:x:0:0::/root:/bin/sh\napp:x:1000:2000::/home/app:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n"),
    ("etc/group", "root:x:0:\nwheel:x:10:root\napp:x:2000:\nextra:x:3000:app\nnogroup:x:65534:\n"),
    ("image/data/file", "from the image"),
];

const LINKS: [(&str, &str); 5] =
    [(CALL, MAIN), (PAUSE, MAIN), ("/usr/bin/on-path", MAIN), ("/var/run", "/run"), ("/image/link", "data")];

pub(super) fn build() -> Result<Vec<u8>> {
    let mut layer = Builder::new(Vec::new());

    let program = env::current_exe()?.with_file_name("stand-in");
    let libraries = shared_libraries([program.as_path()]).context("cannot run ldd")?;

    for (path, source) in libraries.iter().map(|path| (path.as_str(), path.into())).chain([(MAIN, program)]) {
        let content = fs::read(&source).with_context(|| format!("cannot read {}", source.display()))?;
        layer.append_data(&mut header(EntryType::Regular, 0o755, content.len()), &path[1..], &content[..])?;
    }
    for (path, content) in FILES {
        layer.append_data(&mut header(EntryType::Regular, 0o644, content.len()), path, content.as_bytes())?;
    }
    for (path, mode) in [("run", 0o755), ("tmp", 0o1777)] {
        layer.append_data(&mut header(EntryType::Directory, mode, 0), path, io::empty())?;
    }
    for (path, target) in LINKS {
        layer.append_link(&mut header(EntryType::Symlink, 0o777, 0), &path[1..], target)?;
    }

    Ok(layer.into_inner()?)
}

fn header(kind: EntryType, mode: u32, size: usize) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(size as u64);
    header
}
