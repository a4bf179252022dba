//! Parses `WWW-Authenticate` (RFC 9110, 11.6.1).

use http::{HeaderMap, header};

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Challenge {
    Basic,
    Bearer(Bearer),
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Bearer {
    pub(super) realm: String,
    pub(super) service: String,
    pub(super) scopes: Vec<String>,
}

/// Returns the first usable bearer challenge of a response, or else a basic one.
pub(crate) fn choose(headers: &HeaderMap) -> Option<Challenge> {
    let values = headers.get_all(header::WWW_AUTHENTICATE).iter();
    let challenges = values.flat_map(|value| parse(&String::from_utf8_lossy(value.as_bytes())));

    let mut basic = None;
    for challenge in challenges {
        match &challenge {
            Challenge::Bearer(bearer) if bearer.realm.is_empty() => {}
            Challenge::Bearer(_) => return Some(challenge),
            Challenge::Basic => basic = Some(challenge),
        }
    }

    basic
}

/// Parses a `WWW-Authenticate` header, skipping unknown schemes. Commas separate both challenges and parameters, so a
/// word that is not followed by `=` starts a new challenge.
fn parse(mut text: &str) -> Vec<Challenge> {
    let mut challenges = Vec::new();
    let mut current = None;

    while !text.is_empty() {
        text = text.trim_start_matches(is_separator);
        let (word, rest) = text.split_at(text.find(|c| c == '=' || is_separator(c)).unwrap_or(text.len()));
        let word = word.to_ascii_lowercase();

        let Some(rest) = rest.trim_start().strip_prefix('=') else {
            challenges.extend(current.take());
            current = match word.as_str() {
                "basic" => Some(Challenge::Basic),
                "bearer" => Some(Challenge::Bearer(Bearer::default())),
                _ => None,
            };
            text = rest;
            continue;
        };

        let (value, rest) = split_value(rest.trim_start());
        if let Some(Challenge::Bearer(bearer)) = &mut current {
            match word.as_str() {
                "realm" => bearer.realm = value,
                "service" => bearer.service = value,
                "scope" => bearer.scopes = value.split_whitespace().map(str::to_owned).collect(),
                _ => {}
            }
        }
        text = rest;
    }

    challenges.extend(current);
    challenges
}

fn is_separator(c: char) -> bool {
    c == ',' || c.is_whitespace()
}

/// Splits off a bare or quoted value.
fn split_value(text: &str) -> (String, &str) {
    let Some(quoted) = text.strip_prefix('"') else {
        let (value, rest) = text.split_once(is_separator).unwrap_or((text, ""));
        return (value.to_owned(), rest);
    };

    let mut value = String::new();
    let mut chars = quoted.chars();
    loop {
        match chars.next() {
            None | Some('"') => return (value, chars.as_str()),
            Some('\\') => value.extend(chars.next()),
            Some(c) => value.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_challenges() {
        let bearer = |service: &str, scopes: &[&str]| {
            let scopes = scopes.iter().map(ToString::to_string).collect();
            Some(Challenge::Bearer(Bearer { realm: "/t?a=b".into(), service: service.into(), scopes }))
        };

        for (text, expected) in [
            ("BASIC realm=\"Büro\"", Some(Challenge::Basic)),
            (r#"Bearer realm="/t?a=b",service="s",scope="x:pull,push y""#, bearer("s", &["x:pull,push", "y"])),
            ("bearer Realm=/t?a=b , service = s,", bearer("s", &[])),
            (r#"Bearer service="a \"b\", c",realm="/t?a=b",scope="""#, bearer("a \"b\", c", &[])),
            (r#"Basic realm="x", Bearer realm="/t?a=b", Digest realm="y""#, bearer("", &[])),
            ("Negotiate YQ==, Bearer service=s, Basic", Some(Challenge::Basic)),
            ("=\"\\", None),
            ("", None),
        ] {
            let headers = HeaderMap::from_iter([(header::WWW_AUTHENTICATE, text.as_bytes().try_into().unwrap())]);
            assert_eq!(choose(&headers), expected, "{text}");
        }
    }
}
