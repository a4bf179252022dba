//! Tests the advice for listings of ufw and firewalld.

use super::FirewallManager::{Firewalld, Ufw};
use super::*;
use crate::State;

/// The rules that every node needs.
const UFW: &str = "7443:7444/udp ALLOW IN Anywhere\n6443 ALLOW Anywhere\n\
                   Anywhere ALLOW IN 10.42.0.0/16\nAnywhere ALLOW FWD 10.42.0.0/16\n";

const ACCEPT_5432: &str =
    "-p tcp -m conntrack --ctstate DNAT ! --ctorigdst 10.43.0.0/16 --ctorigdstport 5432 -j ACCEPT";

/// Returns a node's firewall in a cluster with a Service on port 5432.
fn firewall(keeper: FirewallManager, admits: &str) -> Firewall {
    Firewall {
        keeper,
        timed_out: false,
        admits: admits.to_owned(),
        ports: ["7443/udp", "7444/udp", "6443/tcp"].map(str::to_owned),
        pods: vec!["10.42.0.0/16".parse().unwrap()],
        ingress: Vec::new(),
        relay: Vec::new(),
        forwarding: Forwarding {
            rules: Vec::new(),
            services: vec!["10.43.0.0/16".parse().unwrap()],
            published: [("5432/tcp".to_owned(), vec!["Service a/db".to_owned()])].into(),
        },
    }
}

fn fix(firewall: &Firewall) -> String {
    firewall.evaluate().unwrap().suggested_fix
}

#[test]
fn first_advice_for_ufw_opens_no_service() {
    assert_eq!(
        fix(&firewall(Ufw, "Status: active\n6443/tcp DENY IN Anywhere")),
        "ufw allow 7443/udp; ufw allow 7444/udp; ufw allow 6443/tcp; ufw allow from 10.42.0.0/16; \
         ufw route allow from 10.42.0.0/16"
    );
}

#[test]
fn ufw_forwards_only_ports_that_are_open_to_everyone() {
    let forward = format!(
        "sed -i '/^# End required lines/a -A ufw-before-forward {ACCEPT_5432}' /etc/ufw/before.rules; ufw reload"
    );
    for (rules, expected) in [
        ("", ""),
        ("5432/tcp ALLOW IN Anywhere # database", forward.as_str()),
        ("80,5432/tcp (My App) ALLOW IN Anywhere", &forward),
        ("5432/udp ALLOW IN Anywhere", ""),
        ("5432/tcp ALLOW OUT Anywhere", ""),
        ("5432/tcp ALLOW IN 192.168.1.0/24", ""),
        ("5432/tcp on eth1 ALLOW IN Anywhere", ""),
        ("10.0.0.1 5432/tcp ALLOW IN Anywhere", ""),
        ("5432 DENY IN Anywhere\n5000:6000/tcp ALLOW IN Anywhere", ""),
        ("10.42.0.0/16 ALLOW FWD 192.168.1.0/24", ""),
        ("10.42.0.0/16 ALLOW FWD Anywhere", "ufw route delete allow to 10.42.0.0/16"),
        ("Default: deny (incoming), allow (routed)", "ufw route deny to 10.42.0.0/16"),
        ("Default: allow (routed)\n10.42.0.0/16 DENY FWD Anywhere", ""),
    ] {
        assert_eq!(fix(&firewall(Ufw, &format!("{UFW}{rules}"))), expected, "{rules}");
    }
}

#[test]
fn firewalld_advice_follows_the_open_ports() {
    let closed = "7443-7444/udp 6443/tcp\n10.42.0.0/16";
    let result = firewall(Firewalld, closed).evaluate().unwrap();
    assert_eq!(result.state, State::Warn);
    assert!(result.message.ends_with("the fix closes 5432/tcp (Service a/db)"), "{result:?}");
    assert!(result.suggested_fix.contains("DROP") && !result.suggested_fix.contains("5432"), "{result:?}");

    let mut firewall = firewall(Firewalld, &format!("5432/tcp {closed}"));
    let commands = fix(&firewall);
    let added = commands.split("; ").filter_map(|command| command.split_once("--add-rule "));
    firewall.forwarding.rules = added.map(|(_, rule)| rule.to_owned()).collect();
    assert_eq!(fix(&firewall), "");

    firewall.admits = closed.to_owned();
    assert!(fix(&firewall).contains(&format!("--remove-rule ipv4 mangle FORWARD 0 {ACCEPT_5432}")));
}

#[test]
fn firewalld_must_trust_the_pods() {
    let commands = fix(&firewall(Firewalld, "7443-7444/udp 6443/udp"));
    assert!(commands.contains("--add-port=6443/tcp") && commands.contains("--zone=trusted --add-source=10.42.0.0/16"));
}

#[test]
fn warns_about_blocked_relay_ports() {
    let result = firewall(Ufw, UFW).with_relay([7443, 7444]).evaluate().unwrap();
    assert_eq!(result.state, State::Warn);
    assert_eq!(result.suggested_fix, "ufw allow 7443/tcp; ufw allow 7444/tcp");
}

#[test]
fn reports_blocked_ingress_ports() {
    let evaluate = |target: &str, services: &str| {
        let zone = format!(
            "public (default, active)\n  target: {target}\n  services: {services}\n  ports: 7443-7444/udp\n  \
             forward-ports: 443/tcp\n"
        );
        let firewall = Firewall { pods: Vec::new(), ..firewall(Firewalld, &open_ports(&zone)) };
        firewall.with_ingress([80, 443], Some(7445)).evaluate().unwrap()
    };

    let blocked = evaluate("default", "http kube-apiserver ssh");
    assert_eq!(blocked.message, "firewalld blocks Ingress or Gateway traffic");
    assert_eq!(blocked.suggested_fix, "firewall-cmd --permanent --add-port=443/tcp; firewall-cmd --reload");
    assert_eq!(evaluate("default", "http https kube-apiserver").suggested_fix, "");
    assert_eq!(evaluate("ACCEPT", "").suggested_fix, "");
}

#[test]
fn manager_that_does_not_respond_is_reported_without_guessing_its_rules() {
    let result = Firewall { timed_out: true, ..firewall(Firewalld, "") }.evaluate().unwrap();
    assert!(result.message.contains("firewalld did not respond") && !result.suggested_fix.contains("--add-port"));
}
