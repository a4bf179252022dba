//! Host entries, rewrites, templates and forwarders from the Corefile fragments of k3s's `coredns-custom` ConfigMap.
//!
//! As in CoreDNS, the server block with the longest matching zone handles a query, and runs its plugins in a fixed order:
//! rewrite, template, hosts, the cluster zone (only in the default block), and forward.

mod corefile;
mod plugins;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use regex::Regex;

use crate::zone::{Answer, Data, Kind, Record, Zone};

/// Maximum length of a name in bytes, with its trailing dot.
const MAX_NAME: usize = 254;

/// The parsed fragments. Names are in lower case without a trailing dot, and the root zone is empty.
#[derive(Clone, Debug, Default)]
pub struct Custom {
    /// The plugins of the `.override` files.
    default: Block,
    /// The blocks of the `.server` files, by zone.
    servers: HashMap<String, Arc<Block>>,
}

#[derive(Clone, Debug, Default)]
struct Block {
    rewrites: Vec<Rewrite>,
    templates: Vec<Template>,
    addresses: HashMap<String, Vec<IpAddr>>,
    /// Host names by the name of their address's PTR record.
    pointers: HashMap<String, Vec<String>>,
    forwards: Vec<Forward>,
    /// Whether a `hosts` without `fallthrough` keeps other names from being forwarded.
    hosts_end_lookup: bool,
}

#[derive(Clone, Debug)]
struct Rewrite {
    from: Pattern,
    to: String,
    /// Whether later rewrites also apply.
    continues: bool,
}

/// Matched against a name with its trailing dot.
#[derive(Clone, Debug)]
enum Pattern {
    Exact(String),
    Prefix(String),
    Suffix(String),
    Substring(String),
    Regex(Regex),
}

#[derive(Clone, Debug)]
struct Template {
    /// `None` matches every type.
    kind: Option<Kind>,
    zones: Vec<String>,
    matches: Vec<Regex>,
    answer: Answer,
}

#[derive(Clone, Debug)]
struct Forward {
    zone: String,
    except: Vec<String>,
    /// Empty for the node's own name servers.
    servers: Vec<SocketAddr>,
}

/// How to resolve a name.
#[derive(Debug, PartialEq)]
pub(crate) struct Lookup {
    /// [`Answer::Foreign`] if the query must be forwarded.
    pub(crate) answer: Answer,
    /// The name to forward in place of the queried one.
    pub(crate) rewritten: Option<String>,
    /// The servers to forward to. Empty for the node's own name servers.
    pub(crate) servers: Vec<SocketAddr>,
}

fn is_within(name: &str, zone: &str) -> bool {
    zone.is_empty() || name.strip_suffix(zone).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

impl Custom {
    /// Parses the ConfigMap's data. Also returns warnings about the parts that have no effect.
    ///
    /// # Errors
    /// Returns the key of an invalid fragment, and the line and reason.
    pub fn parse(files: &BTreeMap<String, String>) -> Result<(Self, Vec<String>), (String, String)> {
        let mut custom = Self::default();
        let mut parser = plugins::Parser::default();

        for (key, text) in files {
            parser.file.clone_from(key);
            let parsed = match key.rsplit_once('.') {
                Some((_, "override")) => {
                    corefile::parse(text).and_then(|directives| parser.plugins(&directives, &mut custom.default))
                }
                Some((_, "server")) => corefile::parse(text)
                    .and_then(|directives| directives.iter().try_for_each(|server| parser.server(server, &mut custom))),
                _ => {
                    parser.warnings.push(format!("{key} is ignored: a key must end in .server or .override"));
                    continue;
                }
            };
            parsed.map_err(|reason| (key.clone(), reason))?;
        }
        Ok((custom, parser.warnings))
    }

    /// Looks up a name, given as lower-case labels.
    pub(crate) fn lookup(&self, zone: &Zone, labels: &[&str], kind: Kind) -> Lookup {
        let name = labels.join(".");
        let mut suffixes = std::iter::successors(Some(&*name), |name| Some(name.split_once('.')?.1));
        let server = suffixes.find_map(|suffix| self.servers.get(suffix));
        let block = server.map_or(&self.default, |block| block);

        let rewritten = block.rewrite(&name);
        let name = rewritten.as_deref().unwrap_or(&name);
        let forward = block.forwards.iter().find(|forward| forward.covers(name));

        // Without a template or host entry for the name, the answer depends on the block and on whether the name was
        // rewritten.
        let answer = block.answer(name, kind).unwrap_or_else(|| match (server, &rewritten) {
            (None, None) => zone.answer(labels, kind),
            // A template may define the name for another type, which NXDOMAIN would deny.
            (Some(_), None) if forward.is_none() && !block.templates.is_empty() => Answer::NoData,
            (Some(_), None) if forward.is_none() => Answer::NoName,
            // CoreDNS passes an unanswered PTR query to the next plugin even without `fallthrough`.
            (Some(_), None) if block.hosts_end_lookup && kind != Kind::Ptr => Answer::NoName,
            (Some(_), None) => Answer::Foreign,
            // The target of a rewrite is usually a Service, whichever block has it.
            (_, Some(name)) => zone.answer(&name.split('.').collect::<Vec<_>>(), kind),
        });

        let servers = forward.map(|forward| forward.servers.clone()).unwrap_or_default();
        Lookup { answer, rewritten, servers }
    }
}

impl Forward {
    fn covers(&self, name: &str) -> bool {
        is_within(name, &self.zone) && !self.except.iter().any(|zone| is_within(name, zone))
    }
}

impl Template {
    fn applies(&self, name: &str, kind: Kind) -> bool {
        self.kind.is_none_or(|template_kind| template_kind == kind)
            && (self.zones.is_empty() || self.zones.iter().any(|zone| is_within(name, zone)))
            && (self.matches.is_empty() || self.matches.iter().any(|regex| regex.is_match(&format!("{name}."))))
    }
}

impl Block {
    /// Applies the rewrites in order. Returns the new name, or `None` if none has matched.
    fn rewrite(&self, name: &str) -> Option<String> {
        let mut result: Option<String> = None;
        for Rewrite { from, to, continues } in &self.rewrites {
            let name = format!("{}.", result.as_deref().unwrap_or(name));
            let new = match from {
                Pattern::Exact(exact) => (name == *exact).then(|| to.clone()),
                Pattern::Prefix(prefix) => name.strip_prefix(prefix).map(|rest| format!("{to}{rest}")),
                Pattern::Suffix(suffix) => name.strip_suffix(suffix).map(|rest| format!("{rest}{to}")),
                Pattern::Substring(part) => name.contains(part).then(|| name.replace(part, to)),
                Pattern::Regex(regex) => regex.captures(&name).map(|groups| {
                    // `{1}` in the replacement stands for the first group, and so on.
                    let groups = groups.iter().map(|group| group.map_or("", |group| group.as_str())).enumerate();
                    groups.fold(to.clone(), |to, (number, group)| to.replace(&format!("{{{number}}}"), group))
                }),
            };

            // The limit keeps a chain of rewrites from growing without bound. A longer name is invalid anyway.
            let Some(new) = new.filter(|new| new.len() <= MAX_NAME) else { continue };
            result = Some(new.trim_end_matches('.').to_owned());
            if !continues {
                break;
            }
        }
        result
    }

    /// Answers from the templates or the host entries. Returns `None` if neither has the name.
    fn answer(&self, name: &str, kind: Kind) -> Option<Answer> {
        let data: Vec<Data> = if let Some(template) = self.templates.iter().find(|rule| rule.applies(name, kind)) {
            let Answer::Found { records, .. } = &template.answer else { return Some(template.answer.clone()) };
            records.iter().map(|record| record.data.clone()).collect()
        } else if let Some(addresses) = self.addresses.get(name) {
            addresses.iter().copied().map(Data::Address).collect()
        } else {
            self.pointers.get(name)?.iter().cloned().map(Data::Ptr).collect()
        };

        let is_requested = |data: &Data| match data {
            Data::Address(address) => kind == if address.is_ipv4() { Kind::A } else { Kind::Aaaa },
            _ => kind == Kind::Ptr,
        };
        let records: Vec<Record> =
            data.into_iter().filter(is_requested).map(|data| Record { name: None, data }).collect();
        Some(if records.is_empty() { Answer::NoData } else { Answer::Found { records, additional: Vec::new() } })
    }
}
