//! Checks field paths such as `text(pod, "/spec/nodeName")` against the API schema table, to catch typos without
//! running the code.
//!
//! A path may start at any type, because parts of objects are also read. Only string literals are checked.

use std::collections::BTreeMap;
use std::fs;

use super::Rule;
use super::sources::Source;

/// The field path rule.
pub(super) const RULES: &[Rule] = &[Rule {
    name: "paths",
    reason: "a field that no type has always reads as absent",
    remedy: "spell the path as the API does",
    is_error: true,
    find: |workspace, sources| {
        let text = fs::read_to_string(workspace.root.join("crates/api/src/type_info.txt")).unwrap_or_default();
        invalid_paths(&SchemaTable::read(&text), sources)
    },
}];

/// Functions whose string argument is a field path.
const READERS: &[&str] = &["text", "items", "entries", "is_true", "count", "number", "pointer", "pointer_mut"];

/// Prefixes that identify a field path wherever the literal appears.
const ROOTS: &[&str] = &["/metadata/", "/spec/", "/status/"];

/// Prefixes of file system paths, which functions of the same names also take.
const FILES: &[&str] = &["/etc/", "/proc/", "/sys/"];

/// Directories whose code reads its own types or custom resources.
const EXEMPT: &[&str] = &[
    "crates/store/",
    "crates/dev-cluster/",
    "crates/health-checks/",
    "crates/mesh/",
    "crates/xtask/",
    "crates/controllers/src/routing/route_problems/gateways.rs",
    "crates/ingress-core/src/gateway",
    "crates/ingress-core/src/ingress/middlewares.rs",
    "crates/ingress-core/src/views/",
];

/// The fields of each type and their shapes, from the schema table.
#[derive(Debug, Default)]
struct SchemaTable<'a>(BTreeMap<&'a str, BTreeMap<&'a str, &'a str>>);

impl<'a> SchemaTable<'a> {
    fn read(text: &'a str) -> Self {
        let mut types: BTreeMap<&str, BTreeMap<&str, &str>> = BTreeMap::new();
        let mut name = "";
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let mut columns = line.split_whitespace();
            let Some(first) = columns.next() else { continue };
            match (line.starts_with(' '), columns.nth(1)) {
                (true, Some(shape)) => _ = types.entry(name).or_default().insert(first, shape),
                _ => name = first,
            }
        }
        Self(types)
    }

    /// Returns whether the path is valid from at least one type.
    fn contains_path(&self, path: &str) -> bool {
        // A path may also start at a list.
        let parts: Vec<&str> = path.split('/').skip(1).skip_while(|part| is_index(part)).collect();
        self.0.values().any(|fields| self.leads(fields, &parts))
    }

    fn leads(&self, fields: &BTreeMap<&str, &str>, parts: &[&str]) -> bool {
        let Some((first, rest)) = parts.split_first() else { return true };
        fields.get(first).is_some_and(|shape| self.leads_within(shape, rest))
    }

    fn leads_within(&self, shape: &str, parts: &[&str]) -> bool {
        let Some((first, rest)) = parts.split_first() else { return true };
        if let Some(element) = shape.strip_prefix("[]") {
            return is_index(first) && self.leads_within(element, rest);
        }
        if let Some(value) = shape.strip_prefix("{}") {
            return self.leads_within(value, rest);
        }
        match shape.strip_prefix('@') {
            Some(name) => self.0.get(format!("io.k8s.{name}").as_str()).is_some_and(|fields| self.leads(fields, parts)),
            None => matches!(shape, "rawextension" | "json" | "any" | "schemaorarray" | "schemaorbool"),
        }
    }
}

/// Returns whether a segment is a list index. `-` means the end of the list.
fn is_index(part: &str) -> bool {
    part == "-" || part.bytes().all(|byte| byte.is_ascii_digit())
}

fn invalid_paths(schema: &SchemaTable<'_>, sources: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for source in
        sources.iter().filter(|source| source.is_rust() && !EXEMPT.iter().any(|own| source.path().starts_with(own)))
    {
        for (at, path) in paths(source.text()) {
            if !schema.contains_path(path) {
                let line = source.text()[..at].lines().count();
                found.push(format!("{}:{line}: {path}", source.path()));
            }
        }
    }
    found
}

/// Returns the field paths in a file, with their byte offsets.
fn paths(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.match_indices("\"/").filter_map(|(at, _)| {
        let path = text[at + 1..].split('"').next()?;
        let plain = path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-~".contains(&byte));
        let is_field =
            plain && path.len() > 1 && !path.ends_with('/') && !FILES.iter().any(|file| path.starts_with(file));
        let read = READERS.contains(&called(&text[..at])) || ROOTS.iter().any(|root| path.starts_with(root));
        (is_field && read).then_some((at, path))
    })
}

/// Returns the name of the function whose argument list `before` ends in.
fn called(before: &str) -> &str {
    let Some(open) = before.rfind(['(', ')', '"', ';']).filter(|at| before[*at..].starts_with('(')) else { return "" };
    let name = before[..open].rfind(|letter: char| !letter.is_alphanumeric() && letter != '_').map_or(0, |at| at + 1);
    &before[name..open]
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_SCHEMA: &str = "# About\nio.k8s.api.core.v1.Pod kind=/v1/Pod\n metadata 1 @meta.ObjectMeta\n spec 2 @api.core.v1.PodSpec\n\
        io.k8s.meta.ObjectMeta\n labels 11 {}string\n\
        io.k8s.api.core.v1.PodSpec\n nodeName 10 string\n containers 2 []@api.core.v1.Container list=map(name)\n\
        io.k8s.api.core.v1.Container\n image 2 string\n";

    #[test]
    fn finds_typos_from_any_starting_type() {
        let schema = SchemaTable::read(SAMPLE_SCHEMA);
        for (line, expect) in [
            (r#"text(pod, "/spec/nodeName")"#, 0),
            (r#"text(pod, "/spec/nodename")"#, 1),
            (r#"text(&one.pod, "/image")"#, 0),
            (r#"pod.pointer("/imgae")"#, 1),
            (r#"let all = ["/spec/containers/0/image", "/spec/container"];"#, 1),
            (r#"text(pod, "/metadata/labels/app")"#, 0),
            (r#"text(pod, "/metadata/labels/app/more")"#, 1),
            (r#"get("/api/v1/pods")"#, 0),
            (r#"text("/etc/hosts")"#, 0),
        ] {
            let source = Source::new("crates/api/src/a.rs", line);
            assert_eq!(invalid_paths(&schema, &[source]).len(), expect, "{line}");
        }
    }
}
