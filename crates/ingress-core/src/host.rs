//! Host patterns: `a.test`, `*.a.test` (exactly one more label, as in Ingresses), `**.a.test` (one or more, as in
//! Gateways), or empty for any host. Patterns are lower case and have no port.

/// Returns whether `host` matches `pattern`.
#[must_use]
pub fn matches_pattern(pattern: &str, host: &str) -> bool {
    if let Some(suffix) = pattern.strip_prefix("**") {
        return host.len() > suffix.len() && host.ends_with(suffix);
    }
    if let Some(suffix) = pattern.strip_prefix('*') {
        return host.strip_suffix(suffix).is_some_and(|label| !label.is_empty() && !label.contains('.'));
    }
    pattern.is_empty() || pattern == host
}

/// Returns the patterns that can match a host, most specific first.
///
/// For `a.b.test`, they are `a.b.test`, `*.b.test`, `**.b.test`, `**.test` and the empty pattern.
pub fn patterns(host: &str) -> impl Iterator<Item = String> + '_ {
    let suffixes = host.match_indices('.').map(|(dot, _)| &host[dot..]).filter(|suffix| suffix.len() > 1);
    let wildcards = suffixes.enumerate().flat_map(|(index, suffix)| {
        let single_label = (index == 0).then(|| format!("*{suffix}"));
        single_label.into_iter().chain([format!("**{suffix}")])
    });

    let exact = (!host.is_empty()).then(|| host.to_owned());
    exact.into_iter().chain(wildcards).chain([String::new()])
}

/// Values by host pattern. A lookup allocates nothing, and a clone is cheap.
#[derive(Clone, Debug, Default)]
pub(crate) struct PatternMap<T> {
    exact: imbl::HashMap<String, T>,
    /// Wildcards, by their suffix with its leading dot.
    one_label: imbl::HashMap<String, T>,
    any_labels: imbl::HashMap<String, T>,
    any_host: Option<T>,
}

/// A step of a search in a [`PatternMap`]. A request starts several searches, so their state must be small.
#[derive(Clone, Copy)]
enum Lookup<'a> {
    Exact,
    OneLabel(&'a str),
    AnyLabels(&'a str),
    AnyHost,
    Finished,
}

impl<T: Clone> PatternMap<T> {
    /// Stores the value for a pattern, or removes the pattern if `value` is `None`.
    pub(crate) fn set(&mut self, pattern: &str, value: Option<T>) {
        if pattern.is_empty() {
            self.any_host = value;
            return;
        }

        let key = pattern.trim_start_matches('*');
        let asterisks = pattern.len() - key.len();
        let map = match asterisks {
            0 => &mut self.exact,
            1 => &mut self.one_label,
            _ => &mut self.any_labels,
        };
        match value {
            Some(value) => map.insert(key.to_owned(), value),
            None => map.remove(key),
        };
    }

    /// Iterates lazily over the values whose patterns match a host, in the order of [`patterns`].
    pub(crate) fn matching<'a>(&'a self, host: &str) -> impl Iterator<Item = &'a T> {
        let mut next = Lookup::Exact;
        std::iter::from_fn(move || {
            loop {
                let value = match next {
                    Lookup::Exact => self.exact.get(host),
                    Lookup::OneLabel(suffix) => self.one_label.get(suffix),
                    Lookup::AnyLabels(suffix) => self.any_labels.get(suffix),
                    Lookup::AnyHost => self.any_host.as_ref(),
                    Lookup::Finished => return None,
                };

                next = self.after(next, host);
                if value.is_some() {
                    return value;
                }
            }
        })
    }

    /// Returns the lookup that follows `lookup`, in the order from the most specific pattern for `host` to the least.
    fn after<'a>(&self, lookup: Lookup<'a>, host: &'a str) -> Lookup<'a> {
        let suffix_of = |name: &'a str| name.find('.').map(|dot| &name[dot..]);
        match lookup {
            Lookup::Exact if self.one_label.is_empty() && self.any_labels.is_empty() => Lookup::AnyHost,
            Lookup::Exact => suffix_of(host).map_or(Lookup::AnyHost, Lookup::OneLabel),
            Lookup::OneLabel(suffix) => Lookup::AnyLabels(suffix),
            Lookup::AnyLabels(suffix) => suffix_of(&suffix[1..]).map_or(Lookup::AnyHost, Lookup::AnyLabels),
            Lookup::AnyHost | Lookup::Finished => Lookup::Finished,
        }
    }
}

/// Returns a pattern as users write it, with one asterisk.
pub(crate) fn written(pattern: &str) -> &str {
    if pattern.starts_with("**") { &pattern[1..] } else { pattern }
}

/// Extracts the host from an SNI name or a configured URL's authority, in lower case and without port or trailing dot.
/// A request's authority needs validation, and so a [`crate::Target`].
#[must_use]
pub fn of_authority(authority: &str) -> String {
    let host = match authority.strip_prefix('[') {
        Some(ipv6) => ipv6.split(']').next().unwrap_or_default(),
        None => authority.split(':').next().unwrap_or_default(),
    };
    host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_cover_one_label_or_several() {
        for (pattern, host, expect) in [
            ("a.test", "a.test", true),
            ("a.test", "b.a.test", false),
            ("*.a.test", "b.a.test", true),
            ("*.a.test", "c.b.a.test", false),
            ("*.a.test", "a.test", false),
            ("**.a.test", "c.b.a.test", true),
            ("**.a.test", "a.test", false),
            ("**.a.test", "ba.test", false),
            ("", "anything", true),
        ] {
            assert_eq!(matches_pattern(pattern, host), expect, "{pattern} {host}");
        }
    }

    #[test]
    fn the_most_specific_pattern_comes_first() {
        let found: Vec<_> = patterns("a.b.test").collect();
        assert_eq!(found, ["a.b.test", "*.b.test", "**.b.test", "**.test", ""]);
        assert!(found.iter().all(|pattern| matches_pattern(pattern, "a.b.test")));
        assert_eq!(patterns("").collect::<Vec<_>>(), [""]);
    }

    #[test]
    fn authority_is_normalized() {
        for (authority, expect) in [("A.Test:8080", "a.test"), ("a.test.", "a.test"), ("[::1]:80", "::1"), ("", "")] {
            assert_eq!(of_authority(authority), expect);
        }
    }
}
