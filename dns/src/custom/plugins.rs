//! Reads the supported CoreDNS plugins. See <https://coredns.io/plugins/>.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use regex::{Regex, RegexBuilder};

use super::corefile::Directive;
use super::{Block, Custom, Forward, MAX_NAME, Pattern, Rewrite, Template};
use crate::zone::{Answer, Data, Kind, Record};

/// Plugins whose work the server always does.
const BUILT_IN: &[&str] = &["cache", "errors", "health", "loadbalance", "loop", "prometheus", "ready", "reload"];

/// Plugins that restrict who gets an answer, and so must not be ignored.
const RESTRICTING: &[&str] = &["acl", "view"];

/// Maximum number of rewrites, templates, forwarders and expressions together. A query may be tested against all.
const MAX_RULES: usize = 256;

/// Maximum servers of one `forward`.
const MAX_SERVERS: usize = 15;

/// The port of a server whose address has none.
const DEFAULT_PORT: u16 = 53;

/// Maximum length of a label in bytes (RFC 1035).
const MAX_LABEL: usize = 63;

/// Maximum compiled size of an expression, in bytes.
const REGEX_BYTES: usize = 64 << 10;

/// The state that is shared by all fragments.
#[derive(Default)]
pub(super) struct Parser {
    /// The key of the current fragment.
    pub(super) file: String,
    pub(super) warnings: Vec<String>,
    rules: usize,
}

type Parsed<T = ()> = Result<T, String>;

impl Parser {
    /// Adds a warning that a directive has no effect.
    fn ignore(&mut self, directive: &Directive, why: &str) {
        let warning = directive.error(format_args!("{} is ignored: {why}", directive.words[0]));
        self.warnings.push(format!("{}: {warning}", self.file));
    }

    /// Counts a rule, and fails if there are more than [`MAX_RULES`].
    fn count_rule(&mut self, directive: &Directive) -> Parsed {
        self.rules += 1;
        if self.rules > MAX_RULES {
            return Err(directive.error(format_args!("at most {MAX_RULES} rules are allowed")));
        }
        Ok(())
    }

    /// Parses a server block, and adds it to `custom` under each of its zones.
    pub(super) fn server(&mut self, server: &Directive, custom: &mut Custom) -> Parsed {
        let plugins = server
            .block
            .as_deref()
            .ok_or_else(|| server.error("expected ZONE { … } (plugins belong in a .override key)"))?;

        let mut block = Block::default();
        self.plugins(plugins, &mut block)?;
        let block = Arc::new(block);

        for key in server.words.iter().flat_map(|keys| keys.split(',')).filter(|key| !key.is_empty()) {
            let key = key.strip_prefix("dns://").unwrap_or(key);
            let zone = zone(server, key.strip_suffix(":53").unwrap_or(key))?;
            if zone.is_empty() {
                return Err(server.error("the root zone belongs to the cluster (use a .override key)"));
            }
            if custom.servers.contains_key(&zone) {
                return Err(server.error(format_args!("{zone} is defined twice")));
            }

            custom.servers.insert(zone, block.clone());
        }
        Ok(())
    }

    /// Adds the plugins to a block. An unsupported plugin causes a warning, or an error if it would restrict access.
    pub(super) fn plugins(&mut self, plugins: &[Directive], block: &mut Block) -> Parsed {
        for plugin in plugins {
            match plugin.words[0].as_str() {
                "hosts" => self.hosts(plugin, block)?,
                "forward" => block.forwards.push(self.forward(plugin)?),
                "rewrite" => block.rewrites.extend(self.rewrite(plugin)?),
                "template" => block.templates.push(self.template(plugin)?),
                name if BUILT_IN.contains(&name) => {}
                name if RESTRICTING.contains(&name) => {
                    return Err(plugin.error(format_args!("{name} is not supported")));
                }
                name if name.contains('.') => return Err(plugin.error("a server block belongs in a .server key")),
                _ => self.ignore(
                    plugin,
                    "only forward, hosts, rewrite and template are supported; forward the zone to your own CoreDNS",
                ),
            }
        }
        Ok(())
    }

    /// Adds the entries of a `hosts` plugin to a block.
    fn hosts(&mut self, plugin: &Directive, block: &mut Block) -> Parsed {
        if plugin.options().is_empty() {
            self.ignore(plugin, "files are not read; list the entries between braces");
            return Ok(());
        }

        // An option applies to all entries, wherever it stands among them.
        block.hosts_end_lookup = plugin.options().iter().all(|option| option.words[0] != "fallthrough");
        let has_pointers = plugin.options().iter().all(|option| option.words[0] != "no_reverse");

        for entry in plugin.options() {
            match entry.words()[..] {
                ["fallthrough" | "no_reverse" | "reload", ..] => {}
                ["ttl", _] => self.ignore(entry, "all records have the same short TTL"),
                [address, ref names @ ..] if !names.is_empty() => {
                    let address: IpAddr =
                        address.parse().map_err(|_| entry.error(format_args!("{address:?} is not an IP address")))?;
                    for host in names {
                        let host = name(entry, host)?;
                        block.addresses.entry(host.clone()).or_default().push(address);
                        if has_pointers {
                            block.pointers.entry(reverse(address)).or_default().push(host);
                        }
                    }
                }
                _ => return Err(entry.error("expected ADDRESS NAME")),
            }
        }
        Ok(())
    }

    /// Parses `forward ZONE ADDRESS...` with its options.
    fn forward(&mut self, plugin: &Directive) -> Parsed<Forward> {
        self.count_rule(plugin)?;

        let [_, from, _, ..] = &plugin.words[..] else { return Err(plugin.error("expected forward ZONE ADDRESS")) };

        let server = |text: &String| {
            let text = text.strip_prefix("dns://").unwrap_or(text);
            let parsed =
                text.parse().or_else(|_| text.parse().map(|address: IpAddr| SocketAddr::new(address, DEFAULT_PORT)));
            parsed.map_err(|_| {
                plugin.error(format_args!("{text:?} must be an IP address or /etc/resolv.conf (TLS is not supported)"))
            })
        };

        let servers = match &plugin.words[2..] {
            [file] if file == "/etc/resolv.conf" => Vec::new(),
            many if many.len() > MAX_SERVERS => {
                return Err(plugin.error(format_args!("at most {MAX_SERVERS} servers are allowed")));
            }
            servers => servers.iter().map(server).collect::<Parsed<_>>()?,
        };

        let mut except = Vec::new();
        for option in plugin.options() {
            match option.words()[..] {
                ["except", ref zones @ ..] => {
                    except.extend(zones.iter().map(|text| zone(option, text)).collect::<Parsed<Vec<_>>>()?);
                }
                ["max_concurrent" | "max_fails" | "expire" | "health_check" | "prefer_udp", ..]
                | ["policy", "sequential"] => {}
                _ => self.ignore(option, "servers are queried in order, over UDP first"),
            }
        }

        Ok(Forward { zone: zone(plugin, from)?, except, servers })
    }

    /// Parses a `rewrite`. Returns `None`, with a warning, if it rewrites anything but the name.
    ///
    /// The name in an answer is always changed back, so the `answer` options need no parsing.
    fn rewrite(&mut self, plugin: &Directive) -> Parsed<Option<Rewrite>> {
        self.count_rule(plugin)?;

        // A rule may be on one line, or spread over the lines of a block.
        let all_words = plugin.words[1..].iter().chain(plugin.options().iter().flat_map(|option| &option.words));
        let words: Vec<&str> = all_words.map(String::as_str).take_while(|word| *word != "answer").collect();
        let has_mode = matches!(words[..], ["stop" | "continue", ..]);
        let (mode, words) = words.split_at(usize::from(has_mode));

        let dotted = |text: &str| format!("{}.", text.trim_end_matches('.').to_ascii_lowercase());
        let (from, to) = match *words {
            ["name", "prefix", from, to] => (Pattern::Prefix(from.to_ascii_lowercase()), to),
            ["name", "suffix", from, to] => (Pattern::Suffix(dotted(from)), to),
            ["name", "substring", from, to] => (Pattern::Substring(from.to_ascii_lowercase()), to),
            ["name", "regex", from, to] => (Pattern::Regex(self.regex(plugin, from)?), to),
            ["name", "exact", from, to] | ["name", from, to] => (Pattern::Exact(dotted(&name(plugin, from)?)), to),
            ["name", ..] | [] => {
                return Err(plugin.error("expected rewrite name [exact|prefix|suffix|substring|regex] FROM TO"));
            }
            _ => {
                self.ignore(plugin, "only names can be rewritten");
                return Ok(None);
            }
        };

        Ok(Some(Rewrite { from, to: to.to_ascii_lowercase(), continues: mode == ["continue"] }))
    }

    /// Parses `template IN TYPE [ZONE...]` with its `match`, `answer` and `rcode` options.
    fn template(&mut self, plugin: &Directive) -> Parsed<Template> {
        self.count_rule(plugin)?;
        let [_, "IN" | "ANY", kind, ref zones @ ..] = plugin.words()[..] else {
            return Err(plugin.error("expected template IN TYPE [ZONE]"));
        };

        let kinds = [("ANY", None), ("A", Some(Kind::A)), ("AAAA", Some(Kind::Aaaa)), ("CNAME", Some(Kind::Cname))];
        let (_, kind) = kinds
            .into_iter()
            .find(|(name, _)| *name == kind)
            .ok_or_else(|| plugin.error("the type must be A, AAAA, CNAME or ANY"))?;
        let zones = zones.iter().map(|text| zone(plugin, text)).collect::<Parsed<_>>()?;

        let mut matches = Vec::new();
        let mut records = Vec::new();
        let mut answer = None;
        for option in plugin.options() {
            match option.words()[..] {
                ["match", ref expressions @ ..] => {
                    for text in expressions {
                        matches.push(self.regex(option, text)?);
                    }
                }
                ["answer", text] => match record(option, text)? {
                    Data::Cname(target) => answer = Some(Answer::Alias(target)),
                    data => records.push(Record { name: None, data }),
                },
                ["rcode", "NXDOMAIN"] => answer = Some(Answer::NoName),
                ["rcode", "NOERROR"] | ["fallthrough" | "upstream" | "authority", ..] => {}
                _ => return Err(option.error("expected match, answer, fallthrough, rcode NOERROR or rcode NXDOMAIN")),
            }
        }

        Ok(Template {
            kind,
            zones,
            matches,
            answer: answer.unwrap_or(Answer::Found { records, additional: Vec::new() }),
        })
    }

    fn regex(&mut self, directive: &Directive, text: &str) -> Parsed<Regex> {
        self.count_rule(directive)?;

        let built = RegexBuilder::new(text).size_limit(REGEX_BYTES).dfa_size_limit(REGEX_BYTES).build();
        // A syntax error takes several lines, of which the last has the reason.
        built.map_err(|error| {
            directive.error(format_args!("{text:.80}: {}", error.to_string().lines().last().unwrap_or_default()))
        })
    }
}

/// Parses a template's answer.
fn record(directive: &Directive, text: &str) -> Parsed<Data> {
    let fields = text.split_once("}}").filter(|(owner, _)| owner.replace(' ', "") == "{{.Name");
    let fields: Vec<&str> = fields.map(|(_, rest)| rest.split_whitespace().collect()).unwrap_or_default();

    let data = match fields[..] {
        [.., "A" | "AAAA", address] => address.parse().ok().map(Data::Address),
        [.., "CNAME", target] => name(directive, target).ok().map(Data::Cname),
        _ => None,
    };

    data.ok_or_else(|| directive.error("an answer must look like \"{{ .Name }} 60 IN A 192.0.2.1\" (A, AAAA or CNAME)"))
}

/// Validates a DNS name, and returns it in lower case without a trailing dot.
fn name(directive: &Directive, text: &str) -> Parsed<String> {
    let is_label = |label: &str| {
        (1..=MAX_LABEL).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };

    let name = text.strip_suffix('.').unwrap_or(text);
    if name.len() >= MAX_NAME || !name.split('.').all(is_label) {
        return Err(directive.error(format_args!(
            "{text:.80} is not a DNS name (wildcards and ports other than 53 are not supported)"
        )));
    }
    Ok(name.to_ascii_lowercase())
}

/// Parses a name, `.`, or the CIDR of a reverse zone.
fn zone(directive: &Directive, text: &str) -> Parsed<String> {
    let network = text
        .split_once('/')
        .and_then(|(address, bits)| Some((address.parse::<IpAddr>().ok()?, bits.parse::<usize>().ok()?)));
    let Some((address, bits)) = network else {
        return if text == "." { Ok(String::new()) } else { name(directive, text) };
    };

    // Each label of a reverse name stands for an octet in IPv4, and for a nibble in IPv6.
    let (address_bits, label_bits) = if address.is_ipv4() { (32, 8) } else { (128, 4) };
    if bits > address_bits || !bits.is_multiple_of(label_bits) {
        return Err(directive.error(format_args!("the prefix length of {text} must be a multiple of {label_bits}")));
    }

    Ok(reverse(address).split('.').skip((address_bits - bits) / label_bits).collect::<Vec<_>>().join("."))
}

/// Returns the name of an address's PTR record.
fn reverse(address: IpAddr) -> String {
    hickory_proto::rr::Name::from(address).to_ascii().trim_end_matches('.').to_owned()
}
