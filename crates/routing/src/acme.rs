//! Certificates that an authority gives to whoever answers at a host (RFC 8555, HTTP-01): who wishes for which, when one is due, and what
//! every proxy answers the authority. Main type: [`Wish`]. Pure.
//!
//! The answer is the question's token and the account's thumbprint, so a node that knows the thumbprint can answer any question there
//! will be: nothing has to reach it in between. Left out: DNS-01, which wildcards need.

pub mod settings;

use std::collections::{BTreeMap, BTreeSet};

use api::kinds::read::{items, text};
use api::kinds::secret;
use api::meta;
use jiff::Timestamp;
use serde_json::{Value, json};
use x509_parser::pem::Pem;
use x509_parser::prelude::{GeneralName, X509Certificate};

use crate::claims::CONFIG_MAP;
use crate::gateway;
use crate::source::{Filter, LEVEL, Listener, Match, Name, PathMatch, Protocol, Route, Rule, Source};

/// On an Ingress or a Gateway, with the value `true`: makes the certificates that it names.
pub const ANNOTATION: &str = "kubernetes.io/tls-acme";

/// On a Secret of ours: the directory of the authority that it is of. Others' Secrets are left alone.
pub const DIRECTORY: &str = "mesh.dev/acme-directory";

/// Names that authorities write into one certificate.
pub const HOSTS_MAX: usize = 100;

/// Where authorities ask in the clear (RFC 8555, section 8.3), with the token. Longer than what others write, so that it counts
/// beside their expressions in data planes of the first release; a solver of somebody else has an exact path.
const QUESTION: &str = r"(?:/\.well-known/acme-challenge/([A-Za-z0-9_-]+)$)";

/// A Secret that is to hold a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wish {
    /// For these.
    pub hosts: BTreeSet<String>,
    /// Objects that ask for it, with what names them.
    pub about: Vec<Value>,
    /// Those of its hosts that belong to another namespace.
    pub foreign: BTreeSet<String>,
}

/// Wishes by Secret.
pub type Wishes = BTreeMap<Name, Wish>;

/// What an Ingress of ours wishes for.
#[must_use]
pub fn of_ingress(ingress: &Value) -> Wishes {
    let ruled = || items(ingress, "/spec/rules").iter().map(|rule| text(rule, "/host").to_owned()).collect();
    let all = items(ingress, "/spec/tls").iter().map(|tls| {
        let named: Vec<String> = items(tls, "/hosts").iter().filter_map(Value::as_str).map(str::to_owned).collect();
        (text(tls, "/secretName"), if named.is_empty() { ruled() } else { named })
    });
    wishes(ingress, all)
}

/// What a Gateway of ours wishes for: certificates of its own namespace.
#[must_use]
pub fn of_gateway(gateway: &Value) -> Wishes {
    wishes(gateway, gateway::own_certificates(gateway))
}

fn wishes<'a>(object: &'a Value, all: impl Iterator<Item = (&'a str, Vec<String>)>) -> Wishes {
    let mut wishes = Wishes::new();
    if meta::annotation(object, ANNOTATION) != Some("true") || meta::is_being_deleted(object) {
        return wishes;
    }
    for (secret, hosts) in all.filter(|(secret, _)| !secret.is_empty()) {
        let wish = wishes.entry(Name::new(meta::namespace(object), secret)).or_default();
        wish.hosts.extend(hosts.iter().filter(|host| !host.is_empty()).map(|host| host.to_ascii_lowercase()));
    }
    wishes.retain(|_, wish| !wish.hosts.is_empty());
    let metadata =
        json!({ "name": meta::name(object), "namespace": meta::namespace(object), "uid": meta::uid(object) });
    let about = json!({ "apiVersion": meta::api_version(object), "kind": meta::kind(object), "metadata": metadata });
    wishes.values_mut().for_each(|wish| wish.about = vec![about.clone()]);
    wishes
}

/// Several objects may name one Secret: it is for the hosts of all.
pub fn join(all: &mut Wishes, more: Wishes) {
    for (secret, wish) in more {
        let known = all.entry(secret).or_default();
        known.hosts.extend(wish.hosts);
        known.about.extend(wish.about);
    }
}

impl Wish {
    /// Why no authority can be asked for it, with the remedy.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        let wildcard = self.hosts.iter().find(|host| host.starts_with('*'));
        let wildcard =
            wildcard.map(|host| format!("authorities give wildcards by DNS only, which cert-manager can do ({host})"));
        let local = self.hosts.iter().find(|host| !host.contains('.') || host.parse::<std::net::IpAddr>().is_ok());
        let local = local.map(|host| format!("{host} is no name of the public DNS: make the Secret yourself"));
        let many =
            || format!("{} hosts, and a certificate has {HOSTS_MAX} at most: use several Secrets", self.hosts.len());
        let foreign = self.foreign.first().map(|host| {
            format!("{host} belongs to another namespace: an administrator can share it in ConfigMap kube-system/{CONFIG_MAP}")
        });
        wildcard.or(local).or(foreign).or_else(|| (self.hosts.len() > HOSTS_MAX).then(many))
    }
}

/// What is to be done about a Secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Due {
    /// A certificate is to be had now.
    Now,
    /// Not before this time.
    At(Timestamp),
    /// Somebody else made it.
    Foreign,
}

/// What is to be done about a Secret that is there. A certificate is renewed when two thirds of its life are over.
#[must_use]
pub fn due(secret: &Value, hosts: &BTreeSet<String>, directory: &str, now: Timestamp) -> Due {
    let Some(known) = meta::annotation(secret, DIRECTORY) else { return Due::Foreign };
    let renewal =
        certificate(secret).filter(|(named, _)| known == directory && hosts.is_subset(named)).map(|(_, at)| at);
    renewal.filter(|at| *at > now).map_or(Due::Now, Due::At)
}

/// The names of a Secret's certificate, and when it is to be renewed.
fn certificate(secret: &Value) -> Option<(BTreeSet<String>, Timestamp)> {
    let pem = secret::decoded(secret, "tls.crt")?;
    let first = Pem::iter_from_buffer(&pem).next()?.ok()?;
    let certificate: X509Certificate<'_> = first.parse_x509().ok()?;
    let (from, until) = (certificate.validity().not_before.timestamp(), certificate.validity().not_after.timestamp());
    let names = certificate.subject_alternative_name().ok()??.value.general_names.iter();
    let names = names.filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        _ => None,
    });
    Some((names.collect(), Timestamp::from_second(from + until.saturating_sub(from) / 3 * 2).ok()?))
}

/// What every proxy answers authorities that ask for these hosts; nothing without hosts.
#[must_use]
pub fn answers(thumbprint: &str, hosts: BTreeSet<String>) -> Option<Source> {
    let matches = vec![Match { path: PathMatch::Regex(QUESTION.into(), false), ..Match::default() }];
    let rule = Rule { matches, filters: vec![Filter::Challenge(thumbprint.to_owned())], ..Rule::default() };
    let route = Route { ports: vec![HTTP], hosts: hosts.into_iter().collect(), rules: vec![rule], ..Route::default() };
    let listener = Listener { port: HTTP, protocol: Protocol::Http, ..Listener::default() };
    let is_asked = !route.hosts.is_empty() && !thumbprint.is_empty();
    is_asked.then(|| Source { needs: LEVEL, listeners: vec![listener], routes: vec![route], ..Source::default() })
}

/// Where authorities ask.
pub const HTTP: u16 = 80;

#[cfg(test)]
mod tests;
