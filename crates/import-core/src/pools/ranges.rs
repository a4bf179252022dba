//! Parses, subtracts and formats ranges of addresses.

use std::net::IpAddr;

use api_json::json;
use controllers::load_balancer::settings::{Range, Settings};
use ipnet::{IpAdd, IpSub};

/// Parses a pool as Mesh's own settings do.
pub(super) fn parse(pool: &str) -> Vec<Range> {
    Settings::read(Some(&json!({ "data": { "pools": pool } }))).all_ranges().collect()
}

pub(super) fn format(range: &Range) -> String {
    format!("{}-{}", range.first, range.last)
}

pub(super) fn single(address: IpAddr) -> Range {
    Range { first: address, last: address }
}

/// Returns the parts of the ranges that lie in none of the gaps.
pub(super) fn subtract(mut ranges: Vec<Range>, gaps: impl IntoIterator<Item = Range>) -> Vec<Range> {
    for gap in gaps {
        ranges = ranges.into_iter().flat_map(|range| split(range, gap)).collect();
    }

    ranges
}

/// Returns the parts of `range` that lie outside `gap`: none, one or two.
fn split(range: Range, gap: Range) -> Vec<Range> {
    // This includes a gap of the other IP family.
    if gap.last < range.first || range.last < gap.first {
        return vec![range];
    }

    let mut parts = Vec::new();
    if range.first < gap.first {
        parts.push(Range { last: previous(gap.first), ..range });
    }
    if gap.last < range.last {
        parts.push(Range { first: next(gap.last), ..range });
    }

    parts
}

fn previous(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(ip) => ip.saturating_sub(1u32).into(),
        IpAddr::V6(ip) => ip.saturating_sub(1u128).into(),
    }
}

fn next(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(ip) => ip.saturating_add(1).into(),
        IpAddr::V6(ip) => ip.saturating_add(1).into(),
    }
}
