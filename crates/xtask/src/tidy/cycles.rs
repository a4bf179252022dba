//! Rejects import cycles between the top-level modules of the largest crates.

use std::collections::{BTreeMap, BTreeSet};

use super::Rule;
use super::sources::Source;

/// The rule against import cycles.
pub(super) const RULES: &[Rule] = &[Rule {
    name: "import cycles",
    reason: "modules that import each other cannot be read or changed separately",
    remedy: "move the shared type into a module that imports neither",
    is_error: true,
    find: |_, sources| CRATES.iter().filter_map(|root| find_cycle(root, sources)).collect(),
}];

/// The source directories that the rule applies to.
const CRATES: &[&str] = &["actors/src/", "crates/apiserver/src/", "crates/node-base/src/"];

/// The top-level modules that each top-level module imports.
type Graph<'a> = BTreeMap<&'a str, BTreeSet<String>>;

fn find_cycle(root: &str, sources: &[Source]) -> Option<String> {
    let graph = import_graph(root, sources);
    let mut path = Vec::new();
    let mut acyclic = BTreeSet::new();
    let found = graph.keys().any(|module| reaches_cycle(&graph, module, &mut path, &mut acyclic));
    found.then(|| format!("{root}: {}", path.join(" -> ")))
}

/// Searches depth first. If there is a cycle, `path` ends with it.
fn reaches_cycle<'a>(
    graph: &'a Graph<'_>,
    module: &'a str,
    path: &mut Vec<&'a str>,
    acyclic: &mut BTreeSet<&'a str>,
) -> bool {
    if acyclic.contains(module) {
        return false;
    }
    let is_cycle = path.contains(&module);
    path.push(module);
    if is_cycle || graph.get(module).into_iter().flatten().any(|next| reaches_cycle(graph, next, path, acyclic)) {
        return true;
    }
    path.pop();
    acyclic.insert(module);
    false
}

fn import_graph<'a>(root: &str, sources: &'a [Source]) -> Graph<'a> {
    let files = sources.iter().filter_map(|source| {
        let path = source.path().strip_prefix(root)?.strip_suffix(".rs")?;
        let is_test = path.split('/').any(|part| matches!(part, "tests" | "testing"));
        (!is_test).then(|| (path, product_code(source.text())))
    });
    let mut files: BTreeMap<&str, String> = files.collect();
    let lib = files.remove("lib").unwrap_or_default();
    let mut graph = Graph::new();
    for (path, code) in &files {
        let module = path.split('/').next().unwrap_or_default();
        // The number of `super::` that leads from this file to the crate's root.
        let to_root = "super::".repeat(path.split('/').count());
        let names = ["crate::", &to_root].into_iter().flat_map(|prefix| first_segments(code, prefix));
        let imports = names.map(|name| defining_module(&lib, name)).filter(|import| *import != module);
        graph.entry(module).or_default().extend(imports.map(str::to_owned));
    }
    graph
}

/// Removes comments and the inline test module.
fn product_code(text: &str) -> String {
    let lines = text.lines().take_while(|line| *line != "mod tests {");
    lines.map(|line| line.split("//").next().unwrap_or_default()).collect::<Vec<_>>().join("\n")
}

/// Returns the segment that follows each `prefix`, or each of them in `prefix{a::B, c}`.
fn first_segments<'a>(code: &'a str, prefix: &str) -> Vec<&'a str> {
    let mut segments = Vec::new();
    for (start, _) in code.match_indices(prefix) {
        let rest = &code[start + prefix.len()..];
        segments.push(identifier(rest));
        let mut depth = 0;
        for (index, letter) in rest.char_indices() {
            depth += i32::from(letter == '{') - i32::from(letter == '}');
            match (depth, letter) {
                (..=0, _) => break,
                (1, '{' | ',') => segments.push(identifier(rest[index + 1..].trim_start())),
                _ => {}
            }
        }
    }
    segments.retain(|segment| !segment.is_empty());
    segments
}

fn identifier(text: &str) -> &str {
    text.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next().unwrap_or_default()
}

/// Resolves a name that `lib.rs` re-exports to the module that it comes from.
fn defining_module<'a>(lib: &'a str, name: &'a str) -> &'a str {
    let exports = lib.split(';').filter_map(|statement| statement.split_once("use ")).map(|(_, path)| path);
    let mut exports = exports.filter(|path| path.split([':', '{', ',', ' ', '}', '\n']).skip(1).any(|one| one == name));
    let is_module = lib.contains(&format!("mod {name};"));
    exports.next().filter(|_| !is_module).map_or(name, identifier)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_cycles_in_every_form_of_import() {
        let cycle = Some("src/: a -> b -> a");
        let cases = [
            ("src/b.rs", "use crate::a::A;", cycle),
            ("src/b.rs", "use crate::{\n    c::{X, Y},\n    a,\n};", cycle),
            ("src/b.rs", "fn f() { super::a::g() }", cycle),
            ("src/b.rs", "use crate::Exported;", cycle),
            ("src/b/child.rs", "use super::super::a;", cycle),
            ("src/b/child.rs", "use super::a;", None),
            ("src/b.rs", "use crate::{c::{X, a}};", None),
            ("src/b.rs", "// crate::a", None),
            ("src/b.rs", "mod tests {\nuse crate::a;\n}", None),
            ("src/b/tests.rs", "use crate::a;", None),
        ];
        for (path, text, expected) in cases {
            let lib = Source::new("src/lib.rs", "mod a;\nmod b;\npub use a::{A, Exported};");
            let sources = [lib, Source::new("src/a.rs", "use crate::b::B;"), Source::new(path, text)];
            assert_eq!(find_cycle("src/", &sources).as_deref(), expected, "{path}: {text}");
        }
    }
}
