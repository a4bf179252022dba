//! Builds images with PostgreSQL, SQLite and Patroni from the host's Debian packages.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use serde_json::json;

use crate::image::{Image, shared_libraries};

const PROGRAMS: [&str; 7] = ["postgres", "initdb", "psql", "pg_isready", "pg_dumpall", "pgbench", "pg_amcheck"];

/// The server's modules that `initdb` and `pg_amcheck` load.
const MODULES: [&str; 3] = ["plpgsql.so", "dict_snowball.so", "amcheck.so"];

/// Does what the official image's entry point does for a non-root user.
const ENTRY_POINT: &str =
    r#"test -e "$PGDATA/PG_VERSION" || initdb --auth=trust --locale=C --no-sync && exec postgres"#;

/// The further parts of PostgreSQL that Patroni uses.
const REPLICATION_FILES: [&str; 6] = [
    "bin/pg_ctl",
    "bin/pg_controldata",
    "bin/pg_basebackup",
    "bin/pg_rewind",
    "bin/pg_waldump",
    "lib/libpqwalreceiver.so",
];

/// Patroni, and the packages that its server imports.
const PATRONI_PACKAGES: [&str; 7] = [
    "patroni",
    "python3-dateutil",
    "python3-psutil",
    "python3-psycopg2",
    "python3-six",
    "python3-urllib3",
    "python3-yaml",
];

const PYTHON: &str = "/usr/bin/python3";

/// Prints `t|COUNT` if each of pgbench's transactions was applied completely.
pub const PGBENCH_BALANCED: &str = "SELECT (SELECT sum(abalance) FROM pgbench_accounts) = sum(delta) \
    AND (SELECT sum(bbalance) FROM pgbench_branches) = sum(delta), count(*) FROM pgbench_history";

/// Returns an image that can stand in for the official `postgres` image. It also has `sqlite3` and the client of a
/// [`crate::ledger`].
///
/// # Errors
/// Fails if the packages `postgresql` and `sqlite3` are not installed.
pub fn image(reference: &str) -> io::Result<Image> {
    let image = postgres_with(reference, BTreeSet::from(["/usr/bin/sqlite3".into()]))?;
    Ok(image.set("Cmd", json!(["sh", "-c", ENTRY_POINT])).set("StopSignal", json!("SIGINT")))
}

/// Returns an image that can stand in for the one from `examples/patroni/Dockerfile`.
///
/// # Errors
/// Fails if the packages `postgresql` and `patroni` are not installed.
pub fn patroni_image(reference: &str) -> io::Result<Image> {
    let listed = Command::new("dpkg").arg("--listfiles").args(PATRONI_PACKAGES).output()?;
    if !listed.status.success() {
        return Err(io::Error::other("no Patroni: install the package patroni"));
    }

    let mut files: BTreeSet<PathBuf> = String::from_utf8_lossy(&listed.stdout).lines().map(PathBuf::from).collect();
    files.retain(|path| path.is_file() && (path.starts_with("/usr/bin") || path.starts_with("/usr/lib/python3")));

    // The standard library's directory has the name of the versioned interpreter.
    let interpreter = fs::canonicalize(PYTHON)?;
    collect(&Path::new("/usr/lib").join(interpreter.file_name().unwrap_or_default()), &mut files)?;
    files.insert(PYTHON.into());

    let root = postgres_root()?;
    files.extend(REPLICATION_FILES.map(|name| root.join(name)));

    Ok(postgres_with(reference, files)?.set("Entrypoint", json!(["patroni"])))
}

/// Returns the directory of the newest PostgreSQL server on the host.
///
/// # Errors
/// Fails if there is none.
pub fn postgres_root() -> io::Result<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql")?.flatten().map(|entry| entry.path());
    let newest = versions.filter(|root| root.join("bin/postgres").exists()).max();
    newest.ok_or_else(|| io::Error::other("no PostgreSQL: install the package postgresql"))
}

/// Returns an image with PostgreSQL, these files of the host, and the shared libraries of both.
fn postgres_with(reference: &str, mut files: BTreeSet<PathBuf>) -> io::Result<Image> {
    let root = postgres_root()?;
    files.extend(PROGRAMS.map(|name| root.join("bin").join(name)));
    files.extend(MODULES.map(|name| root.join("lib").join(name)));
    files.extend(libraries_of(&files)?);

    collect(&Path::new("/usr/share/postgresql").join(root.file_name().unwrap_or_default()), &mut files)?;
    files.insert("/usr/share/zoneinfo/UTC".into());

    let add = |image: Image, path: &PathBuf| image.file(&path.to_string_lossy()[1..], &fs::read(path)?, 0o755);
    let image = files.iter().try_fold(Image::busybox(reference)?, add)?.dir("var/run/postgresql", 0o1777)?;
    let image = image.file("etc/passwd", b"root:x:0:0::/:/bin/sh\npostgres:x:999:999::/tmp:/bin/sh\n", 0o644)?;
    let image = image.file("bin/write-ledger", include_bytes!("ledger.sh"), 0o755)?;

    Ok(image.set("Env", json!([format!("PATH={}/bin:/bin:/usr/bin", root.display()), "TZ=UTC"])))
}

fn libraries_of(files: &BTreeSet<PathBuf>) -> io::Result<Vec<PathBuf>> {
    let binaries = files.iter().filter(|path| path.extension().is_none_or(|extension| extension == "so"));
    Ok(shared_libraries(binaries.map(PathBuf::as_path))?.into_iter().map(PathBuf::from).collect())
}

/// Adds a directory's files, except for manuals and Python's caches and build files.
fn collect(dir: &Path, files: &mut BTreeSet<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name == "man" || name == "__pycache__" || name.starts_with("config-") {
            continue;
        }

        if path.is_dir() {
            collect(&path, files)?;
        } else if path.is_file() {
            files.insert(path);
        }
    }

    Ok(())
}
