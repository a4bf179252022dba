//! Checks that readers can reach every page of the manual, and that links lead somewhere.

use std::collections::BTreeSet;

use super::Rule;
use super::sources::Source;

/// The rules about the manual.
pub(super) const RULES: &[Rule] = &[
    Rule {
        name: "index",
        reason: "readers do not find a page that its index omits",
        remedy: "link it from the README.md of docs, docs/internals or docs/adr",
        is_error: true,
        find: |_, sources| unlisted_pages(sources),
    },
    Rule {
        name: "links",
        reason: "a link to a moved page or a renamed heading leads nowhere",
        remedy: "link to where the topic is now",
        is_error: true,
        find: |_, sources| broken_links(sources),
    },
];

/// The directories that have an index, innermost first.
const SECTIONS: &[&str] = &["docs/adr/", "docs/internals/", "docs/"];

/// A link to a Markdown file in the repository.
#[derive(Debug)]
struct Link<'a> {
    /// The path relative to the root.
    page: String,
    anchor: Option<&'a str>,
}

fn pages(sources: &[Source]) -> impl Iterator<Item = &Source> {
    sources.iter().filter(|source| source.path().ends_with(".md"))
}

fn unlisted_pages(sources: &[Source]) -> Vec<String> {
    let mut unlisted = Vec::new();
    for page in pages(sources) {
        let Some(section) = SECTIONS.iter().find(|section| page.path().starts_with(**section)) else { continue };

        let index = format!("{section}README.md");
        let mut listed = pages(sources).filter(|source| source.path() == index).flat_map(links);
        if page.path() != index && !listed.any(|link| link.page == page.path()) {
            unlisted.push(page.path().to_owned());
        }
    }

    unlisted
}

fn broken_links(sources: &[Source]) -> Vec<String> {
    let mut broken = Vec::new();
    for source in pages(sources) {
        for Link { page, anchor } in links(source) {
            match (pages(sources).find(|target| target.path() == page), anchor) {
                (None, _) => broken.push(format!("{} links to {page}", source.path())),
                (Some(target), Some(anchor)) if !anchors(target).contains(anchor) => {
                    broken.push(format!("{} links to {page}#{anchor}", source.path()));
                }
                _ => {}
            }
        }
    }

    broken
}

/// Returns a page's lines, except those in code blocks.
fn prose(page: &Source) -> impl Iterator<Item = &str> {
    page.text().split("```").step_by(2).flat_map(str::lines)
}

fn links(page: &Source) -> Vec<Link<'_>> {
    let targets = prose(page).flat_map(|line| line.split("](").skip(1)).filter_map(|rest| rest.split(')').next());

    let mut found = Vec::new();
    for target in targets.filter(|target| !target.contains("://")) {
        let (file, anchor) = target.split_once('#').map_or((target, None), |(file, anchor)| (file, Some(anchor)));
        if file.is_empty() {
            found.push(Link { page: page.path().to_owned(), anchor });
        } else if file.ends_with(".md") {
            found.push(Link { page: resolve(page.path(), file), anchor });
        }
    }

    found
}

/// Returns the path of `target`, which is relative to the directory of `page`.
fn resolve(page: &str, target: &str) -> String {
    let mut path: Vec<&str> = page.split('/').collect();
    path.pop();

    for part in target.split('/') {
        match part {
            "." => {}
            ".." if !path.is_empty() => _ = path.pop(),
            _ => path.push(part),
        }
    }

    path.join("/")
}

/// Returns the anchors that GitHub gives a page's headings.
fn anchors(page: &Source) -> BTreeSet<String> {
    let anchor = |heading: &str| {
        let text = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        text.chars().filter(|letter| letter.is_alphanumeric() || matches!(letter, '-' | '_')).collect()
    };
    prose(page).filter(|line| line.starts_with('#')).map(anchor).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_pages_that_their_own_index_omits() {
        let sources = [
            Source::new("README.md", "[b](docs/install/b.md)"),
            Source::new("docs/README.md", "[a](install/a.md#top) [c](internals/c.md)"),
            Source::new("docs/install/a.md", ""),
            Source::new("docs/install/b.md", ""),
            Source::new("docs/internals/README.md", ""),
            Source::new("docs/internals/c.md", ""),
        ];

        assert_eq!(unlisted_pages(&sources), ["docs/install/b.md", "docs/internals/c.md"]);
    }

    #[test]
    fn finds_links_to_missing_pages_and_headings() {
        let target = Source::new("docs/b.md", "# B\n## Run `mesh up`, twice\n```sh\n# comment\n```\n");
        let links = "# A\n[](../b.md#run-mesh-up-twice) [](#a) [](https://example.com/c.md) [](picture.png)\n\
                     [](b.md) [](../b.md#comment)";

        assert_eq!(
            broken_links(&[Source::new("docs/x/a.md", links), target]),
            ["docs/x/a.md links to docs/x/b.md", "docs/x/a.md links to docs/b.md#comment"]
        );
    }
}
