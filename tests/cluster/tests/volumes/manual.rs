//! Follows the database example and the manual's pages about volumes.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use cluster::{Session, clients, commands, mesh, step};

use super::{LIMIT, Site};

/// The comment before the blocks that this test runs.
const MARKER: &str = "<!-- elsewhere: the volume tests run it with examples/database -->";

fn follow(site: &Site, session: &mut Session, text: &str) -> Result<()> {
    let found = commands(text);
    ensure!(!found.is_empty(), "there are no commands");
    for command in found {
        let line = command.line.replace("mesh dev kill", &format!("mesh dev kill --name {}", site.sandbox.name));
        let (code, output) = session.run(&line, LIMIT)?;
        ensure!(code == 0, "`{line}` exited with {code}: {output}");
        command.fits(&output)?;
    }
    Ok(())
}

#[test]
fn database_survives_its_node_and_the_procedures_work() {
    let site = Site::start("database", 3).unwrap();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let sandbox = &site.sandbox;
    sandbox.import("postgres", testkit::databases::image("docker.io/library/postgres:17").unwrap()).unwrap();
    let bin = sandbox.root().join("bin");
    fs::create_dir(&bin).unwrap();
    symlink(mesh(), bin.join("mesh")).unwrap();
    symlink(&clients()[clients().len() - 1].path, bin.join("kubectl")).unwrap();
    symlink(root.join("examples"), sandbox.root().join("examples")).unwrap();
    let variables =
        [("KUBECONFIG", sandbox.kubeconfig("node-1")), ("MESH_DATA_DIR", sandbox.node_dir("node-1").join("data"))];
    let mut session =
        Session::start(sandbox.root(), &bin, false, &variables.map(|(name, path)| (name, path.display().to_string())))
            .unwrap();
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap();
    step("examples/database", || follow(&site, &mut session, &read("examples/database/README.md")));
    step("the machine returns, and its copy is set aside", || {
        let node = session.run("echo $NODE", LIMIT)?.1.trim().to_owned();
        site.revive(&node)?;
        site.becomes("-n database get events --field-selector reason=VolumeCopySetAside", &[&node, ".set-aside/pvc-"])?;
        let copy =
            fs::read_dir(site.volumes_dir(&node).join(".set-aside"))?.next().context("nothing was set aside")??;
        ensure!(copy.path().join("postgres/PG_VERSION").exists());
        site.sandbox
            .on(&node, "leave --no-drain")
            .run()?
            .fails_with(&["is a copy that was set aside", "--delete-volume-data"])?;

        site.mesh("volume list").run()?.prints(&["UNCLAIMED", "a copy that was set aside"])?;
        Ok(fs::remove_dir_all(copy.path())?)
    });
    for page in ["backups", "moving", "recovery"] {
        let text = read(&format!("docs/storage/{page}.md"));
        let blocks =
            text.split(MARKER).skip(1).filter_map(|rest| Some(format!("```{}```\n", rest.split("```").nth(1)?)));
        step(page, || follow(&site, &mut session, &blocks.collect::<String>()));
    }
}
