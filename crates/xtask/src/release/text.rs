//! The text files of a release: its notes and its installer.

use anyhow::{Context, Result, ensure};

const INSTALLER: &str = include_str!("../../../../packaging/install.sh");

/// The installer's line that holds the default of `--from`.
const LOCATION_LINE: &str = "\nrelease=''\n";

const DRAFT_NOTICE: &str = "**This is a draft. The release checks were not run.**\n\n";

/// Whether a release is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Draft,
    Final,
}

/// Returns the changelog's section for `version`.
pub(super) fn notes(changelog: &str, version: &str, stage: Stage) -> Result<String> {
    let mut sections = changelog.split("\n## ").filter_map(|section| section.split_once('\n'));
    let (heading, body) = sections
        .find(|(heading, _)| heading.split_whitespace().next() == Some(version))
        .with_context(|| format!("CHANGELOG.md has no section for {version}"))?;

    let body = body.trim();
    ensure!(!body.is_empty(), "the section for {version} in CHANGELOG.md is empty");
    ensure!(
        stage == Stage::Draft || !heading.to_lowercase().contains("unreleased"),
        "CHANGELOG.md marks {version} as unreleased; remove that mark, or pass --draft"
    );

    let notice = if stage == Stage::Draft { DRAFT_NOTICE } else { "" };
    Ok(format!("# Mesh {version}\n\n{notice}{body}\n"))
}

/// Returns the section of the notes that lists the client's files. Only the release workflow builds all platforms.
pub(super) fn client_list(files: &[String]) -> String {
    if files.is_empty() {
        return String::new();
    }

    let items: String = files.iter().map(|file| format!("- `{file}`\n")).collect();
    format!("\n### Client downloads\n\n{items}")
}

/// Returns `install.sh`, with `url` as its default location.
pub(super) fn installer(url: Option<&str>) -> Result<String> {
    let Some(url) = url else { return Ok(INSTALLER.to_owned()) };
    let url = url.trim_end_matches('/');

    // The URL becomes a quoted string in a shell script, and file names are appended to it.
    let is_plain = url.chars().all(|character| character.is_ascii_alphanumeric() || "-._~:/%+[]".contains(character));
    ensure!(url.starts_with("https://") && is_plain, "--url must be an HTTPS URL with only a host and a path");

    Ok(INSTALLER.replacen(LOCATION_LINE, &format!("\nrelease='{url}'\n"), 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHANGELOG: &str = "# Log\n\n## 1.0.10 (unreleased)\n\n- c\n\n## 1.0.1\n\n### Added\n\n- b\n\n## 1.0.0\n\n";

    #[test]
    fn notes_are_one_section() {
        assert_eq!(notes(CHANGELOG, "1.0.1", Stage::Final).unwrap(), "# Mesh 1.0.1\n\n### Added\n\n- b\n");
        assert_eq!(notes(CHANGELOG, "1.0.10", Stage::Draft).unwrap(), format!("# Mesh 1.0.10\n\n{DRAFT_NOTICE}- c\n"));
    }

    #[test]
    fn only_present_clients_are_listed() {
        assert_eq!(client_list(&[]), "");
        assert_eq!(client_list(&["a".into(), "b".into()]), "\n### Client downloads\n\n- `a`\n- `b`\n");
    }

    #[test]
    fn unfinished_changelog_is_rejected() {
        for (version, expected) in [("1.0.10", "as unreleased"), ("1.0.0", "is empty"), ("1.0", "no section")] {
            let error = notes(CHANGELOG, version, Stage::Final).unwrap_err();
            assert!(error.to_string().contains(expected), "{version}: {error}");
        }
    }

    #[test]
    fn installer_gets_only_a_plain_https_url() {
        assert!(installer(None).unwrap().contains(LOCATION_LINE));
        assert!(installer(Some("https://a.test/v1/")).unwrap().contains("\nrelease='https://a.test/v1'\n"));

        for url in ["", "https://", "http://a.test", "https://a.test/'b", "https://a.test/?b", "https://me:key@a.test"]
        {
            assert!(installer(Some(url)).is_err(), "{url}");
        }
    }
}
