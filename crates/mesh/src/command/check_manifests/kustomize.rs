//! Renders Kustomize directories with `kubectl kustomize`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Seek;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use actors::api::manifests::files;
use anyhow::{Context, Result, bail, ensure};
use api::meta;
use api_json::Value;

use super::documents::Contents;

const FILE_NAMES: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];

/// The fields that list complete manifests, or other directories.
const RESOURCE_FIELDS: [&str; 3] = ["bases", "components", "resources"];

/// The fields that list other files, directly or in the `path`, `files` or `envs` of their entries.
const FRAGMENT_FIELDS: &[&str] = &[
    "configMapGenerator",
    "configurations",
    "crds",
    "generators",
    "openapi",
    "patches",
    "patchesJson6902",
    "patchesStrategicMerge",
    "replacements",
    "secretGenerator",
    "transformers",
    "validators",
];

/// The beginnings of references that Kustomize downloads.
const REMOTE_PREFIXES: &[&str] = &["git::", "git@", "github.com", "http://", "https://", "ssh://"];

/// Maximum number of files that one kustomization may include.
const INPUTS_MAX: usize = 10_000;

/// How long one directory may take to render.
const RENDER_TIMEOUT: Duration = Duration::from_secs(120);

/// A kustomization and everything that it includes. The sets hold canonical paths.
#[derive(Default)]
struct Kustomization {
    /// Manifests, and the files of included kustomizations.
    resources: BTreeSet<PathBuf>,
    /// Patches and other files that are not complete manifests.
    fragments: BTreeSet<PathBuf>,
    is_remote: bool,
    /// A Component only modifies the kustomization that includes it.
    is_component: bool,
}

/// Renders the kustomizations that no other includes, and removes the files that they cover from `paths`. If one cannot
/// be rendered, the directories and manifests that it lists are checked by themselves.
pub(super) fn render_all(paths: &mut Vec<PathBuf>, contents: &mut Contents) {
    let is_kustomization = |path: &mut PathBuf| FILE_NAMES.iter().any(|name| path.ends_with(name));
    let mut covered: BTreeSet<PathBuf> = BTreeSet::new();

    let mut kustomizations = Vec::new();
    for path in paths.extract_if(.., is_kustomization) {
        match Kustomization::read(&path) {
            Ok(kustomization) => kustomizations.push((path, kustomization)),
            Err(error) => contents.report.warn_file(&path.display().to_string(), format!("not rendered: {error:#}")),
        }
    }

    // An overlay includes more than its base, so it comes first.
    kustomizations.sort_by_key(|(_, kustomization)| std::cmp::Reverse(kustomization.resources.len()));

    for (path, kustomization) in kustomizations {
        if !kustomization.is_component && !covered.contains(&canonical(&path)) {
            let file = path.display().to_string();
            match kustomization.render(&path) {
                Ok(text) => {
                    contents.add(&file, &text);
                    covered.extend(kustomization.resources);
                }
                Err(error) => {
                    let advice = "pipe `kubectl kustomize` into `mesh check --manifests -`";
                    contents.report.warn_file(&file, format!("not rendered: {error:#}; {advice}"));
                }
            }
        }
        covered.extend(kustomization.fragments);
    }

    paths.retain(|path| !covered.contains(&canonical(path)));
}

fn canonical(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

impl Kustomization {
    fn read(path: &Path) -> Result<Self> {
        let mut kustomization = Self { is_component: meta::kind(&document(path)?) == "Component", ..Self::default() };

        let mut pending = vec![path.to_owned()];
        while let Some(file) = pending.pop() {
            let document = document(&file).with_context(|| file.display().to_string())?;
            pending.extend(kustomization.include(&file, &document));
            ensure!(kustomization.resources.len() <= INPUTS_MAX, "it includes more than {INPUTS_MAX} files");
        }
        Ok(kustomization)
    }

    /// Records the references of one file. Returns the kustomizations among them that are new.
    fn include(&mut self, file: &Path, document: &Value) -> Vec<PathBuf> {
        let mut nested = Vec::new();

        for field in RESOURCE_FIELDS.iter().chain(FRAGMENT_FIELDS) {
            for reference in references(&document[*field]) {
                self.is_remote |= REMOTE_PREFIXES.iter().any(|prefix| reference.starts_with(prefix));

                let path = canonical(&file.with_file_name(reference));
                if let Some(inner) = FILE_NAMES.iter().map(|name| path.join(name)).find(|inner| inner.is_file()) {
                    if self.resources.insert(canonical(&inner)) {
                        nested.push(inner);
                    }
                } else if RESOURCE_FIELDS.contains(field) {
                    self.resources.insert(path);
                } else {
                    self.fragments.insert(path);
                }
            }
        }
        nested
    }

    /// Returns the output of `kubectl kustomize` for the directory of `file`.
    fn render(&self, file: &Path) -> Result<String> {
        ensure!(!self.is_remote, "it has remote resources");
        if let Some(missing) = self.resources.iter().find(|path| !path.exists()) {
            bail!("{} does not exist", missing.display());
        }

        // Files take the place of pipes, which kubectl would fill while this process only waits for its exit.
        let mut output = tempfile::tempfile()?;
        let mut errors = tempfile::tempfile()?;
        let mut command = tokio::process::Command::new("kubectl");

        // Flux also allows files outside the directory. An absolute path cannot be taken for a flag or a URL.
        command.args(["kustomize", "--load-restrictor=LoadRestrictionsNone"]);
        command.arg(std::path::absolute(file)?.with_file_name(""));
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(errors.try_clone()?).kill_on_drop(true);

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let finished = runtime.block_on(async { tokio::time::timeout(RENDER_TIMEOUT, command.status()).await });
        if !finished.context("kubectl timed out")?.context("failed to run kubectl")?.success() {
            errors.rewind()?;
            bail!("{}", cause(&files::read_text(errors)?));
        }

        output.rewind()?;
        Ok(files::read_text(output)?)
    }
}

/// Returns the last line of kubectl's error. Its logger encloses an error of several lines in `<` and `>`.
fn cause(output: &str) -> &str {
    let mut lines = output.lines().map(|line| line.trim_start_matches(['\t', ' ', '`', ':']));
    lines.rfind(|line| !["", ">"].contains(line)).unwrap_or("kubectl failed")
}

fn document(path: &Path) -> Result<Value> {
    let items = files::parse_items(&files::read_text(File::open(path)?)?)?;
    Ok(items.into_iter().next().map(|item| item.value).unwrap_or_default())
}

/// Returns the paths and URLs in one field of a kustomization.
fn references(value: &Value) -> Vec<&str> {
    match value {
        Value::Array(entries) => entries.iter().flat_map(references).collect(),
        Value::Object(_) => {
            // A generator's file can be written as KEY=PATH.
            let files = references(&value["files"]).into_iter();
            let files = files.map(|entry| entry.split_once('=').map_or(entry, |(_, path)| path));
            files.chain(references(&value["path"])).chain(references(&value["envs"])).collect()
        }
        _ => Vec::from_iter(value.as_str()),
    }
}
