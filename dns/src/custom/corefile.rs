//! Splits a Corefile into directives. See <https://coredns.io/manual/configuration/>.

/// Maximum nesting of braces: a server block, a plugin's options, and one to spare.
const MAX_DEPTH: usize = 3;

/// A line of words, and the lines between the braces that follow it.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Directive {
    pub(super) line: usize,
    pub(super) words: Vec<String>,
    pub(super) block: Option<Vec<Directive>>,
}

impl Directive {
    pub(super) fn words(&self) -> Vec<&str> {
        self.words.iter().map(String::as_str).collect()
    }

    pub(super) fn options(&self) -> &[Self] {
        self.block.as_deref().unwrap_or_default()
    }

    /// Formats an error about this line.
    pub(super) fn error(&self, why: impl std::fmt::Display) -> String {
        format!("line {}: {why}", self.line)
    }
}

/// Parses a fragment into its top-level directives. An error names the line.
pub(super) fn parse(text: &str) -> Result<Vec<Directive>, String> {
    // The directives of the block that is being read, and those of each block around it.
    let mut current: Vec<Directive> = Vec::new();
    let mut outer: Vec<Vec<Directive>> = Vec::new();

    for (line, text) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
        let mut starts_directive = true;
        for word in words(text).ok_or_else(|| format!("line {line}: a quotation mark is not closed"))? {
            match (word.as_str(), current.last_mut()) {
                ("{", Some(Directive { block: None, .. })) if outer.len() < MAX_DEPTH => {
                    outer.push(std::mem::take(&mut current))
                }
                ("{", _) => return Err(format!("line {line}: unexpected {{")),
                ("}", _) => {
                    let parent = outer.pop().ok_or_else(|| format!("line {line}: unexpected }}"))?;
                    let block = std::mem::replace(&mut current, parent);
                    if let Some(owner) = current.last_mut() {
                        owner.block = Some(block);
                    }
                }
                (_, Some(directive)) if !starts_directive => directive.words.push(word.clone()),
                _ => current.push(Directive { line, words: vec![word.clone()], block: None }),
            }
            starts_directive = word == "{" || word == "}";
        }
    }

    match outer.last().and_then(|directives| directives.last()) {
        Some(open) => Err(open.error("the { is not closed")),
        None => Ok(current),
    }
}

/// Splits a line into words, up to a comment. A quoted word may contain spaces. Returns `None` if a quotation mark is
/// not closed.
fn words(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut rest = line.trim();

    while !rest.is_empty() && !rest.starts_with('#') {
        let (word, after) = match rest.strip_prefix('"') {
            Some(quoted) => {
                let end = quoted.match_indices('"').map(|(at, _)| at).find(|at| !quoted[..*at].ends_with('\\'))?;
                (&quoted[..end], &quoted[end + 1..])
            }
            None => rest.split_once(char::is_whitespace).unwrap_or((rest, "")),
        };

        words.push(word.to_owned());
        rest = after.trim_start();
    }
    Some(words)
}
