//! Translates GRPCRoute rules. A method becomes the path `/package.Service/Method`, and backends use HTTP/2. See
//! <https://gateway-api.sigs.k8s.io/reference/spec/#grpcrouterule>.

use api::kinds::read::{items, text};
use api::meta;
use api_json::Value;

use super::attach::ParsedRules;
use super::evaluator::TrackedLookup;
use super::http::{Reader, values};
use super::reference::Referrer;
use crate::source::{BackendProtocol, Match, PathMatch, Rule};

/// Reads a GRPCRoute.
pub(super) fn read(route: &Value, lookup: &TrackedLookup<'_>) -> ParsedRules {
    let from = Referrer { kind: "GRPCRoute", namespace: meta::namespace(route) };
    let mut reader = Reader { from, lookup, speaks: BackendProtocol::H2c, read: ParsedRules::default() };
    let rules = items(route, "/spec/rules").iter();
    let rules: Vec<Rule> =
        rules.map(|rule| reader.rule(rule, items(rule, "/matches").iter().map(matches).collect())).collect();
    ParsedRules { rules, ..reader.read }
}

fn matches(one: &Value) -> Match {
    let (service, method) = (text(one, "/method/service"), text(one, "/method/method"));
    let any = |part: &str| if part.is_empty() { "[^/]+".to_owned() } else { part.to_owned() };
    let path = match (text(one, "/method/type"), service, method) {
        (_, "", "") => PathMatch::Prefix("/".into()),
        ("RegularExpression", ..) => PathMatch::Regex(format!("/{}/{}$", any(service), any(method)), false),
        (_, "", method) => PathMatch::Regex(format!("/[^/]+/{}$", ::regex::escape(method)), false),
        (_, service, "") => PathMatch::Prefix(format!("/{service}")),
        (_, service, method) => PathMatch::Exact(format!("/{service}/{method}")),
    };
    Match { path, headers: values(one, "/headers"), ..Match::default() }
}
