//! Finds the line of a setting in a YAML file.

use serde_saphyr::granit_parser::{Event, Parser, Span};

use crate::legacy::settings::former_name;

/// Where and how a setting is written.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Position {
    /// The line of its key or list entry, from 1.
    pub(super) line: usize,
    /// The text of a scalar, before YAML turns `1.10` into 1.1.
    pub(super) scalar: Option<String>,
}

/// Returns the position of the value at `path`. If that value is not written out, as with an alias, returns that of the
/// closest value around it.
pub(super) fn find(text: &str, path: &[String]) -> Option<Position> {
    let events = Parser::new_from_str(text).map_while(Result::ok);
    let mut events = events.filter(|(event, _)| is_start(event) || is_end(event) || is_leaf(event));

    let (mut node, _) = events.next()?;
    let mut found = None;
    for key in path {
        let Some((line, child)) = enter(&node, key, &mut events) else { break };
        let scalar = if let Event::Scalar { value, .. } = &child { Some(value.to_string()) } else { None };
        found = Some(Position { line, scalar });
        node = child;
    }
    found
}

/// Advances to the child `key` of `parent`. Returns its line and its first event.
fn enter<'a>(
    parent: &Event<'a>,
    key: &str,
    events: &mut impl Iterator<Item = (Event<'a>, Span)>,
) -> Option<(usize, Event<'a>)> {
    if !is_start(parent) {
        return None;
    }

    let mut index = 0;
    loop {
        let (first, span) = events.next().filter(|(event, _)| !is_end(event))?;
        let (is_match, value) = if matches!(parent, Event::MappingStart { .. }) {
            let is_match =
                matches!(&first, Event::Scalar { value: name, .. } if name == key || former_name(key) == Some(name));
            skip(&first, events);
            (is_match, events.next()?.0)
        } else {
            (key.parse() == Ok(index), first)
        };

        if is_match {
            return Some((span.start.line(), value));
        }
        skip(&value, events);
        index += 1_usize;
    }
}

/// Consumes the rest of the value that begins with `first`.
fn skip<'a>(first: &Event<'a>, events: &mut impl Iterator<Item = (Event<'a>, Span)>) {
    let mut depth = usize::from(is_start(first));
    while depth > 0
        && let Some((event, _)) = events.next()
    {
        depth = depth + usize::from(is_start(&event)) - usize::from(is_end(&event));
    }
}

fn is_start(event: &Event<'_>) -> bool {
    matches!(event, Event::MappingStart { .. } | Event::SequenceStart { .. })
}

fn is_end(event: &Event<'_>) -> bool {
    matches!(event, Event::MappingEnd { .. } | Event::SequenceEnd { .. })
}

fn is_leaf(event: &Event<'_>) -> bool {
    matches!(event, Event::Scalar { .. } | Event::Alias { .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_keys_entries_and_former_names() {
        let text = "# c\na: &x {b: 1.10}\nb:\n  - {a: [1]}\n  # c\n  - two\nc: *x\nlogDir: /a\n";
        let cases = [
            ("a.b", Some((2, Some("1.10")))),
            ("b", Some((3, None))),
            ("b.1", Some((6, Some("two")))),
            ("b.2", Some((3, None))),
            ("c.b", Some((7, None))),
            ("raftDir", Some((8, Some("/a")))),
            ("raftDir.0", Some((8, Some("/a")))),
            ("d", None),
        ];

        for (path, expected) in cases {
            let keys: Vec<String> = path.split('.').map(str::to_owned).collect();
            let expected = expected.map(|(line, scalar)| Position { line, scalar: scalar.map(str::to_owned) });
            assert_eq!(find(text, &keys), expected, "{path}");
        }
    }
}
