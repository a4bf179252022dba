//! Reads the manifests of a file, a directory or standard input.

use std::fs::File;
use std::path::{Path, PathBuf};

use actors::api::manifests::files::{self, ReadError};
use anyhow::{Context, Result, ensure};

use super::documents::Contents;
use super::kustomize;

/// The path that means standard input.
const STDIN: &str = "-";

pub(super) fn name_of(path: &Path) -> String {
    if path == STDIN { "standard input".to_owned() } else { path.display().to_string() }
}

pub(super) fn read(path: &Path) -> Result<Contents> {
    let mut contents = Contents::default();
    if path == STDIN {
        contents.add(STDIN, &files::read_text(std::io::stdin()).with_context(|| name_of(path))?);
        return Ok(contents);
    }

    let mut paths = files::list(path).with_context(|| name_of(path))?;
    ensure!(!paths.is_empty(), "{} has no .yaml, .yml or .json files", path.display());

    skip_charts(&mut paths, &mut contents);
    kustomize::render_all(&mut paths, &mut contents);

    for path in paths {
        let file = name_of(&path);
        match File::open(&path).map_err(ReadError::from).and_then(files::read_text) {
            Ok(text) => contents.add(&file, &text),
            Err(error) => contents.report.fail_file(&file, error),
        }
    }
    Ok(contents)
}

/// Removes the files of Helm charts. What a chart installs depends on values that only its user knows.
fn skip_charts(paths: &mut Vec<PathBuf>, contents: &mut Contents) {
    let definitions = paths.iter().filter(|path| path.ends_with("Chart.yaml"));
    let directories = definitions.filter_map(|path| path.parent()).map(Path::to_owned);
    let packages = paths.iter().filter(|path| path.extension().is_some_and(|extension| extension == "tgz"));
    let charts: Vec<PathBuf> = directories.chain(packages.cloned()).collect();

    for chart in &charts {
        let is_subchart = charts.iter().any(|other| other != chart && chart.starts_with(other));
        if !is_subchart {
            let message = "a Helm chart is not checked; pipe `helm template` into `mesh check --manifests -`";
            contents.report.warn_file(&name_of(chart), message);
        }
    }

    paths.retain(|path| !charts.iter().any(|chart| path.starts_with(chart)));
}
