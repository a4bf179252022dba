//! One round of the comparison for each reference and class. A test fails if its reference is missing.

use std::path::Path;
use std::process::Command;

fn compare(name: &str, options: &str) {
    let options = format!("--ingress --requests 2000 {options}");

    let mut command = Command::new(env!("CARGO_BIN_EXE_compare"));
    command.args(options.split(' ')).current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
    command.arg("--out").arg(Path::new(env!("CARGO_TARGET_TMPDIR")).join(name));
    // Reducing the cases of a broad regression would exceed the test's timeout.
    command.args(["--examples", "0"]);

    let status = command.status().expect("the comparison starts");
    assert!(status.success(), "for minimal cases, run `cargo xtask compare {options}`");
}

#[test]
fn class_nginx_behaves_like_nginx() {
    compare("class-nginx", "--class nginx --no-transfers");
}

#[test]
fn class_traefik_behaves_like_traefik() {
    compare("class-traefik", "--class traefik --no-transfers");
}

#[test]
fn transfers_behave_as_behind_the_references() {
    compare("transfers", "--class nginx,traefik");
}

#[test]
fn class_mesh_forwards_nothing_that_a_reference_denies() {
    compare("class-mesh", "--default-class");
}

#[test]
fn guards_match_the_recorded_verdicts() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_compare"));
    command.args(["--guards", "--replay"]).current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
    command.arg("--out").arg(Path::new(env!("CARGO_TARGET_TMPDIR")).join("guards"));

    let status = command.status().expect("the comparison starts");
    assert!(status.success(), "to repeat it, run `cargo xtask compare --guards --replay`");
}
