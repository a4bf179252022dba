//! The syntax tree of a YAML document, with aliases not yet expanded.

use std::collections::HashMap;

use granit_parser::{Event, Parser, ScalarStyle, Tag, options};

use super::DEPTH_MAX;
use super::scalar::Scalar;

/// The prefix of standard YAML tags.
const YAML_TAGS: &str = "tag:yaml.org,2002:";

/// A node. It refers to other nodes by their index in the tree.
pub(super) enum Node<'t> {
    Scalar(Scalar<'t>),
    Sequence(Vec<usize>),
    /// Keys and values.
    Mapping(Vec<(usize, usize)>),
    /// The index of the anchored node, and the anchor's name.
    Alias(usize, &'t str),
}

/// The nodes of a document; the first is its root.
pub(super) struct Tree<'t> {
    nodes: Vec<(Node<'t>, usize)>,
}

impl<'t> Tree<'t> {
    /// Reads the first document of a text.
    pub(super) fn read(text: &'t str) -> Result<Self, String> {
        let mut options =
            options! { flow_nesting_limit: DEPTH_MAX, block_nesting_limit: DEPTH_MAX, emit_unresolved_aliases: true };
        options.set_emit_comments(false);

        let mut builder = TreeBuilder { tree: Self { nodes: Vec::new() }, open: Vec::new(), anchors: HashMap::new() };
        for event in Parser::new_from_str_with_options(text, options) {
            let (event, span) = event.map_err(|error| format!("line {}: {}", error.marker().line(), error.info()))?;
            let line = span.start.line();
            match event {
                Event::Scalar { value, style, anchor_id, tag, .. } => {
                    let plain = matches!(style, ScalarStyle::Plain { .. });
                    let scalar = Scalar { text: value, plain, tag: tag.as_deref().and_then(name) };
                    builder.add(Node::Scalar(scalar), line, anchor_id);
                }
                Event::SequenceStart { anchor_id, .. } => builder.open(Node::Sequence(Vec::new()), line, anchor_id),
                Event::MappingStart { anchor_id, .. } => builder.open(Node::Mapping(Vec::new()), line, anchor_id),
                Event::SequenceEnd { .. } | Event::MappingEnd { .. } => _ = builder.open.pop(),
                Event::Alias { anchor_id: id, .. } => {
                    let name = span.slice(text).unwrap_or_default().trim_start_matches('*');
                    let to = *builder.anchors.get(&id).ok_or_else(|| format!("unknown anchor '{name}' referenced"))?;
                    builder.add(Node::Alias(to, name), line, 0);
                }
                Event::UnresolvedAlias { name, .. } => return Err(format!("unknown anchor '{name}' referenced")),
                Event::DocumentEnd { .. } => break,
                _ => {}
            }
        }

        Ok(builder.tree)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    pub(super) fn node(&self, at: usize) -> &Node<'t> {
        &self.nodes[at].0
    }

    /// Returns the 1-based line on which a node starts.
    pub(super) fn line(&self, at: usize) -> usize {
        self.nodes[at].1
    }

    /// Returns whether a node is the merge key `<<`.
    pub(super) fn is_merge(&self, at: usize) -> bool {
        matches!(self.node(at), Node::Scalar(scalar) if scalar.is_merge())
    }
}

/// Returns a tag's name without the standard prefix. The non-specific tag `!` means a string.
fn name(tag: &Tag) -> Option<String> {
    match tag.suffix_in_namespace(YAML_TAGS) {
        Some(known) => Some(known.into_owned()),
        None if tag.parts() == ("!", "") || tag.parts() == ("", "!") => Some("str".to_owned()),
        None => Some(tag.original()),
    }
}

/// A tree under construction.
struct TreeBuilder<'t> {
    tree: Tree<'t>,
    /// The enclosing collections, each with the key that awaits its value.
    open: Vec<(usize, Option<usize>)>,
    /// Node indexes by the parser's anchor IDs.
    anchors: HashMap<usize, usize>,
}

impl<'t> TreeBuilder<'t> {
    fn open(&mut self, node: Node<'t>, line: usize, anchor: usize) {
        let at = self.add(node, line, anchor);
        self.open.push((at, None));
    }

    /// Adds a node to the innermost open collection and returns its index. In a mapping, nodes alternate between key
    /// and value.
    fn add(&mut self, node: Node<'t>, line: usize, anchor: usize) -> usize {
        let at = self.tree.nodes.len();
        self.tree.nodes.push((node, line));

        // The parser counts anchors from 1.
        if anchor != 0 {
            self.anchors.insert(anchor, at);
        }

        if let Some((parent, key)) = self.open.last_mut() {
            match (&mut self.tree.nodes[*parent].0, key.take()) {
                (Node::Sequence(items), _) => items.push(at),
                (Node::Mapping(entries), Some(key)) => entries.push((key, at)),
                _ => *key = Some(at),
            }
        }

        at
    }
}
