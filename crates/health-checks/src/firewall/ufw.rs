//! Reads the table that `ufw status verbose` prints.

use super::lists_port;

/// One row of the table.
struct Rule<'a> {
    to: &'a str,
    from: &'a str,
    allows: bool,
}

/// Returns the rules of the direction `IN` or `FWD`, in the order in which they apply.
fn rules<'a>(status: &'a str, direction: &'a str) -> impl Iterator<Item = Rule<'a>> {
    status.lines().filter_map(move |line| {
        let line = line.split('#').next()?;
        let action = [" ALLOW ", " LIMIT ", " DENY ", " REJECT "].into_iter().find(|action| line.contains(action))?;
        let (to, rest) = line.split_once(action)?;

        // The short status, which a node of an earlier release reports, omits `IN`.
        let listed = ["FWD", "OUT"].into_iter().find(|word| rest.starts_with(word)).unwrap_or("IN");
        let from = rest.trim_start_matches(listed).trim();
        (listed == direction).then(|| Rule { to: to.trim(), from, allows: matches!(action, " ALLOW " | " LIMIT ") })
    })
}

fn is_anywhere(address: &str) -> bool {
    matches!(address, "Anywhere" | "Anywhere (v6)")
}

/// Returns whether a port is open to at least some clients.
pub(super) fn allows_port(status: &str, port: &str) -> bool {
    rules(status, "IN").any(|rule| rule.allows && lists_port(rule.to, port))
}

/// Returns whether a port is open without a limit on the client, the interface or the address.
pub(super) fn is_open_to_all(status: &str, port: &str) -> bool {
    let is_unlimited = |rule: &Rule<'_>| {
        // A profile's name or `v6` follows in parentheses.
        let words = rule.to.split('(').next().unwrap_or_default().split_whitespace();
        is_anywhere(rule.from) && words.count() == 1 && !rule.to.contains(" on ")
    };

    let matching = rules(status, "IN").filter(|rule| lists_port(rule.to, port));
    // ufw applies the first rule that matches, so a rule after a denial opens nothing.
    matching.take_while(|rule| rule.allows).any(|rule| is_unlimited(&rule))
}

/// Returns the missing commands that allow all traffic from a range.
pub(super) fn allow_source(status: &str, range: &str) -> Vec<String> {
    let mut commands = Vec::new();
    for (direction, command) in [("IN", "ufw allow"), ("FWD", "ufw route allow")] {
        if !rules(status, direction).any(|rule| rule.allows && rule.from.starts_with(range)) {
            commands.push(format!("{command} from {range}"));
        }
    }
    commands
}

/// Returns the command that stops ufw from forwarding everyone's traffic to a range, if it does so.
pub(super) fn close_destination(status: &str, range: &str) -> Option<String> {
    match rules(status, "FWD").find(|rule| rule.to == range && is_anywhere(rule.from)) {
        Some(rule) => rule.allows.then(|| format!("ufw route delete allow to {range}")),
        None => status.contains("allow (routed)").then(|| format!("ufw route deny to {range}")),
    }
}
