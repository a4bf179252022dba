//! Builds an image with PostgreSQL and SQLite from the host's Debian packages.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use serde_json::json;

use crate::image::Image;

const PROGRAMS: [&str; 7] = ["postgres", "initdb", "psql", "pg_isready", "pg_dumpall", "pgbench", "pg_amcheck"];

/// The server's modules that `initdb` and `pg_amcheck` load.
const MODULES: [&str; 3] = ["plpgsql.so", "dict_snowball.so", "amcheck.so"];

/// Does what the official image's entry point does for a non-root user.
const ENTRY_POINT: &str =
    r#"test -e "$PGDATA/PG_VERSION" || initdb --auth=trust --locale=C --no-sync && exec postgres"#;

/// Returns an image that can stand in for the official `postgres` image. It also has `sqlite3`.
///
/// # Errors
/// Fails if the packages `postgresql` and `sqlite3` are not installed.
pub fn image(reference: &str) -> io::Result<Image> {
    let versions = fs::read_dir("/usr/lib/postgresql")?
        .map(|entry| Ok(entry?.path()))
        .collect::<io::Result<BTreeSet<PathBuf>>>()?;
    let root = versions.into_iter().rfind(|root| root.join("bin/postgres").exists()).ok_or(io::ErrorKind::NotFound)?;
    let programs = PROGRAMS.iter().map(|name| root.join("bin").join(name)).chain(["/usr/bin/sqlite3".into()]);
    let mut files: BTreeSet<PathBuf> = programs.chain(MODULES.iter().map(|name| root.join("lib").join(name))).collect();
    let listed = String::from_utf8_lossy(&Command::new("ldd").args(&files).output()?.stdout).into_owned();
    files.extend(
        listed.split_whitespace().filter(|word| word.starts_with('/') && !word.ends_with(':')).map(PathBuf::from),
    );
    collect(&Path::new("/usr/share/postgresql").join(root.file_name().unwrap_or_default()), &mut files)?;
    files.insert("/usr/share/zoneinfo/UTC".into());
    let add = |image: Image, path: &PathBuf| image.file(&path.to_string_lossy()[1..], &fs::read(path)?, 0o755);
    let image = files.iter().try_fold(Image::busybox(reference)?, add)?.dir("var/run/postgresql", 0o1777)?;
    let image = image.file("etc/passwd", b"root:x:0:0::/:/bin/sh\npostgres:x:999:999::/tmp:/bin/sh\n", 0o644)?;
    let environment = json!([format!("PATH={}/bin:/bin:/usr/bin", root.display()), "TZ=UTC"]);
    Ok(image.set("Env", environment).set("Cmd", json!(["sh", "-c", ENTRY_POINT])).set("StopSignal", json!("SIGINT")))
}

fn collect(dir: &Path, files: &mut BTreeSet<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        match entry?.path() {
            path if path.is_dir() && !path.ends_with("man") => collect(&path, files)?,
            path => files.extend(Some(path).filter(|path| path.is_file())),
        }
    }
    Ok(())
}
