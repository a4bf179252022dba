//! Query strings and percent-encoding, as produced by browsers and Go (`application/x-www-form-urlencoded`).

use go_compat::url::unescape_lossy;

use crate::status::ApiError;

/// Maximum number of parameters per request. Each argument of a command is one.
const MAX_PARAMETERS: usize = 1024;

/// Decoded parameters in the order given.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query(Vec<(String, String)>);

impl Query {
    /// Parses the text after `?`. Invalid escapes are kept as they are. Parsing stops just beyond the limit on
    /// parameters, so a server must call [`Self::check_complete`] before it acts on a client's query.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let pairs = text.split('&').filter(|p| !p.is_empty()).take(MAX_PARAMETERS + 1);
        Self(
            pairs
                .map(|p| p.split_once('=').unwrap_or((p, "")))
                .map(|(k, v)| (decode(k, true), decode(v, true)))
                .collect(),
        )
    }

    /// Rejects a query that may have lost parameters, such as the last arguments of a command.
    ///
    /// # Errors
    /// Fails with 400 if there are too many.
    pub fn check_complete(&self) -> Result<(), ApiError> {
        if self.0.len() > MAX_PARAMETERS {
            return Err(ApiError::bad_request(format!("the request has more than {MAX_PARAMETERS} query parameters")));
        }

        Ok(())
    }

    /// Builds a query from decoded pairs, for in-process requests.
    #[must_use]
    pub fn from_pairs(pairs: Vec<(String, String)>) -> Self {
        Self(pairs)
    }

    /// Sets a parameter, replacing all previous values.
    pub fn set(&mut self, name: &str, value: &str) {
        self.0.retain(|(given, _)| given != name);
        self.0.push((name.to_owned(), value.to_owned()));
    }

    /// Returns the first value of a parameter. An empty value counts as absent.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(k, _)| k == name).map(|(_, v)| v.as_str()).filter(|v| !v.is_empty())
    }

    /// Returns every value of a repeated parameter.
    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(k, _)| k == name).map(|(_, v)| v.as_str())
    }

    /// Returns all parameters in order.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// Returns whether the parameter is present, with or without a value.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(k, _)| k == name)
    }

    /// Reads a boolean like Go's API machinery: absent, `0` and `false` are false, and anything else is true.
    #[must_use]
    pub fn flag(&self, name: &str) -> bool {
        self.all(name).next().is_some_and(auth::attributes::is_true)
    }
}

/// Decodes percent-encoding. If `plus` is set, `+` becomes a space. Invalid UTF-8 becomes U+FFFD.
#[must_use]
pub fn decode(text: &str, plus: bool) -> String {
    if plus && text.contains('+') {
        return unescape_lossy(&text.replace('+', " "));
    }

    unescape_lossy(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, name: &str, value: Option<&str>, flag: bool) {
        let query = Query::parse(text);
        assert_eq!((query.get(name), query.flag(name)), (value, flag), "{text}");
    }

    #[test]
    fn no_parameter_is_dropped_silently() {
        let largest = Query::parse(&"command=a&".repeat(MAX_PARAMETERS));
        assert!(largest.check_complete().is_ok());
        assert_eq!(largest.all("command").count(), MAX_PARAMETERS);

        assert!(Query::parse(&"command=a&".repeat(MAX_PARAMETERS + 1)).check_complete().is_err());
    }

    #[test]
    fn parses_parameters_like_go() {
        check("a=1&b=2", "b", Some("2"), true);
        check("labelSelector=app%3Dx%2Cy+in+%28a%29", "labelSelector", Some("app=x,y in (a)"), true);
        check("watch", "watch", None, true);
        check("watch=false", "watch", Some("false"), false);
        check("watch=0&watch=1", "watch", Some("0"), false);
        check("", "watch", None, false);
        check("x=%zz%4", "x", Some("%zz%4"), true);
        check("x=%ff", "x", Some("\u{fffd}"), true);
    }
}
