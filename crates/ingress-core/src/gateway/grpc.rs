//! Translates GRPCRoute rules. A method becomes the path `/package.Service/Method`, and backends use HTTP/2. See
//! <https://gateway-api.sigs.k8s.io/reference/spec/#grpcrouterule>.

use super::attach::ParsedRules;
use super::evaluator::TrackedLookup;
use super::http::{Reader, header_matches};
use crate::source::{BackendProtocol, Match, PathMatch};
use crate::views::gateway_api::{GrpcMatch, Route};

/// Reads a GRPCRoute.
pub(super) fn read(route: Route<'_>, lookup: &TrackedLookup<'_>) -> ParsedRules {
    let mut reader = Reader::new("GRPCRoute", route, BackendProtocol::H2c, lookup);
    for rule in route.rules() {
        reader.add_rule(rule, rule.grpc_matches().into_iter().map(conditions).collect());
    }
    reader.parsed
}

/// Translates a gRPC match into conditions on the path and the headers. An empty service or method matches any.
fn conditions(spec: GrpcMatch<'_>) -> Match {
    let segment_regex = |part: &str| if part.is_empty() { "[^/]+".to_owned() } else { crate::regex::grouped(part) };
    let path = match (spec.type_(), spec.service(), spec.method()) {
        (_, "", "") => PathMatch::Prefix("/".into()),
        ("RegularExpression", service, method) => {
            PathMatch::Regex(format!("/{}/{}$", segment_regex(service), segment_regex(method)), false)
        }
        (_, "", method) => PathMatch::Regex(format!("/[^/]+/{}$", ::regex::escape(method)), false),
        (_, service, "") => PathMatch::Prefix(format!("/{service}")),
        (_, service, method) => PathMatch::Exact(format!("/{service}/{method}")),
    };

    Match { path, headers: header_matches(spec.headers()), ..Match::default() }
}
