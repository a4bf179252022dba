//! Finds and reads the images for `mesh image load`: in an archive, in Docker or in Podman.

use std::fmt;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use image_format::archive::{ArchiveImages, read_archive};

use super::spinner;
use crate::command::image::args::Engine;

/// The file name that stands for standard input.
const STDIN: &str = "-";

/// The location of some images.
pub(super) enum Source {
    Archive(PathBuf),
    Engine { engine: Engine, image: String },
}

/// An engine's response to a query for an image.
enum Lookup {
    /// The image's ID.
    Found(String),
    /// Why the engine cannot provide the image.
    Missing(String),
}

impl Source {
    /// Interprets an argument of `mesh image load`. `from` is the engine that the user chose.
    pub(super) fn resolve(argument: &str, from: Option<Engine>) -> Result<Self> {
        // A directory often has the name of the image that is built from it.
        let is_file = Path::new(argument).metadata().is_ok_and(|found| !found.is_dir());
        if looks_like_archive(argument) || (is_file && from.is_none()) {
            return Ok(Self::Archive(argument.into()));
        }

        let image = with_tag(argument);
        let engines = Engine::value_variants().iter().filter(|engine| from.is_none_or(|from| from == **engine));
        let lookups: Vec<_> = engines.map(|engine| (*engine, engine.look_up(&image))).collect();
        Ok(Self::Engine { engine: choose_engine(&image, &lookups)?, image })
    }

    /// Returns the name of the image in an engine.
    pub(super) fn image_name(&self) -> Option<&str> {
        match self {
            Self::Archive(_) => None,
            Self::Engine { image, .. } => Some(image),
        }
    }

    /// Returns an archive and the images in it.
    pub(super) fn read(&self) -> Result<(File, ArchiveImages)> {
        let archive = match self {
            Self::Archive(path) => open(path)?,
            Self::Engine { engine, image } => engine.save(image)?,
        };

        let images = read_archive(&archive)?;
        Ok((archive, images))
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Archive(path) if path == Path::new(STDIN) => f.write_str("standard input"),
            Self::Archive(path) => write!(f, "{}", path.display()),
            Self::Engine { engine, image } => write!(f, "{image} in {}", engine.program()),
        }
    }
}

impl Engine {
    fn program(self) -> &'static str {
        match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
        }
    }

    fn look_up(self, image: &str) -> Lookup {
        let arguments = ["image", "inspect", "--format", "{{.Id}}", "--", image];
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();

        match Command::new(self.program()).args(arguments).output() {
            // Only Docker prints the algorithm.
            Ok(output) if output.status.success() => Lookup::Found(text(&output.stdout).replace("sha256:", "")),
            Ok(output) => Lookup::Missing(text(&output.stderr)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Lookup::Missing("not installed".into()),
            Err(error) => Lookup::Missing(error.to_string()),
        }
    }

    /// Writes an image to a temporary archive.
    fn save(self, image: &str) -> Result<File> {
        let program = self.program();
        let archive = tempfile::tempfile().with_context(temp_dir_advice)?;

        let mut command = Command::new(program);
        command.args(["save", "--", image]).stdout(archive.try_clone()?).stderr(Stdio::piped());

        let progress = spinner(format!("saving {image} from {program}"));
        let output = command.output();
        progress.finish_and_clear();

        let output = output.with_context(|| format!("cannot run {program}"))?;
        ensure!(output.status.success(), "`{program} save` failed: {}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(archive)
    }
}

/// Returns whether an argument is meant as an archive, even if no such file exists.
fn looks_like_archive(argument: &str) -> bool {
    argument == STDIN || argument.starts_with(['/', '.']) || argument.ends_with(".tar")
}

/// Adds the default tag to a name. Without one, `docker save` writes every tag of the repository.
pub(super) fn with_tag(image: &str) -> String {
    let has_tag = image.rsplit('/').next().is_some_and(|last| last.contains(':'));
    if has_tag { image.to_owned() } else { format!("{image}:latest") }
}

/// Returns the engine that has an image. If two have different ones, either could be an old build.
fn choose_engine(image: &str, lookups: &[(Engine, Lookup)]) -> Result<Engine> {
    let mut found = Vec::new();
    let mut reasons = String::new();
    for (engine, lookup) in lookups {
        match lookup {
            Lookup::Found(id) => found.push((*engine, id)),
            Lookup::Missing(reason) => reasons += &format!("\n  {}: {reason}", engine.program()),
        }
    }

    let Some((engine, id)) = found.first() else { bail!("found no file or image named {image}:{reasons}") };
    ensure!(
        found.iter().all(|(_, other_id)| other_id == id),
        "Docker and Podman have different images named {image}: choose with `--from docker` or `--from podman`"
    );
    Ok(*engine)
}

/// Opens an archive. A pipe is copied to a temporary file, because the list of layers comes last in most archives.
fn open(path: &Path) -> Result<File> {
    let mut pipe: Box<dyn io::Read> = if path == Path::new(STDIN) {
        ensure!(!io::stdin().is_terminal(), "expected an archive, as in `docker save NAME | mesh image load -`");
        Box::new(io::stdin())
    } else {
        let file = File::open(path)?;
        match file.metadata()?.file_type() {
            kind if kind.is_file() => return Ok(file),
            kind if kind.is_dir() => {
                bail!("expected a tar archive; for an OCI layout, run `tar -cC DIR . | mesh image load -`")
            }
            _ => Box::new(file),
        }
    };

    let mut copy = tempfile::tempfile().with_context(temp_dir_advice)?;
    io::copy(&mut pipe, &mut copy).with_context(temp_dir_advice)?;
    Ok(copy)
}

fn temp_dir_advice() -> String {
    format!("cannot copy the archive to {}; set TMPDIR to another directory", std::env::temp_dir().display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_archives_or_images_with_a_tag() {
        for archive in ["-", "app.tar", "./app", "../app:1", "/dev/fd/63"] {
            assert!(looks_like_archive(archive), "{archive}");
        }

        for (image, tagged) in
            [("app", "app:latest"), ("app:dev", "app:dev"), ("localhost:5000/app", "localhost:5000/app:latest")]
        {
            assert!(!looks_like_archive(image), "{image}");
            assert_eq!(with_tag(image), tagged);
        }
    }

    #[test]
    fn chooses_the_engine_that_has_the_image_and_never_guesses() {
        let found = |id: &str| Lookup::Found(id.into());
        let missing = |reason: &str| Lookup::Missing(reason.into());

        for (docker, podman, expected) in [
            (found("a"), missing("not installed"), "docker"),
            (missing("no such image"), found("a"), "podman"),
            (found("a"), found("a"), "docker"),
            (found("a"), found("b"), "Docker and Podman have different images named app:dev: choose with `--from"),
            (
                missing("denied"),
                missing("unknown"),
                "found no file or image named app:dev:\n  docker: denied\n  podman",
            ),
        ] {
            let chosen = choose_engine("app:dev", &[(Engine::Docker, docker), (Engine::Podman, podman)]);
            let text = chosen.map_or_else(|error| error.to_string(), |engine| engine.program().to_owned());
            assert!(text.starts_with(expected), "{text}");
        }
    }
}
