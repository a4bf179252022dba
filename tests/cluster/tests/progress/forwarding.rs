//! Blocks forwarding on a node, for both IP families.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use cluster::{Program, Sandbox, eventually, step};

use super::{LIMIT, LISTED_WITHIN, deploy, holds_for, lists_none, problems};

const NODE: &str = "node-1";
const CHECK: &str = "forwarding";

const DENY_ALL: &str = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny},
    spec: {podSelector: {}, policyTypes: [Ingress, Egress]}}";

/// The effect of the rules that `mesh check` advises for ufw and firewalld.
const ADVISED_RULES: &str =
    "nft 'table inet advised { chain forward { type filter hook forward priority 0; policy drop;
    ct state invalid drop; ct state established,related accept;
    ip saddr 10.42.0.0/16 ct state new accept; ip6 saddr fd00:42::/48 ct state new accept; }; }'";

fn shell(sandbox: &Sandbox, line: &str) -> Result<String> {
    let arguments = format!("netns exec {} sh -ec", sandbox.namespace(NODE));
    Program::new(Path::new("ip"), &arguments).arg(line).run()?.prints(&[])
}

fn advice_repairs(sandbox: &Sandbox, verdict: &str) -> Result<()> {
    let chain = format!("chain forward {{ type filter hook forward priority 0; {verdict}; }}");
    shell(sandbox, &format!("nft 'table inet host {{ {chain}; }}'"))?;

    let listed = eventually("both families are listed", LISTED_WITHIN, || {
        let listed = problems(sandbox, NODE, CHECK)?;
        ensure!(listed.len() == 2, "{listed:#?}");
        Ok(listed)
    })?;

    let checked = sandbox.on(NODE, "check").run()?.stdout;
    ensure!(checked.contains("inet host forward"), "{checked}");

    for problem in listed {
        let commands = problem["suggestedFix"].as_str().and_then(|fix| fix.split('`').nth(1));
        shell(sandbox, commands.context("the fix has no command")?)?;
    }
    eventually("the problems end", LIMIT, || lists_none(sandbox, NODE, CHECK))?;

    shell(sandbox, "nft delete table inet host").map(drop)
}

#[test]
fn blocked_forwarding_is_repaired_or_listed() {
    let sandbox = Sandbox::dual_stack("forwarding", 1).unwrap();

    step("network policies and the advised rules raise no alarm", || {
        deploy(&sandbox, NODE, "app", 1)?;
        sandbox.newest(NODE).prints("apply -f -", &format!("---\n{DENY_ALL}"), &["created"])?;
        shell(&sandbox, ADVISED_RULES)?;

        holds_for(LISTED_WITHIN, || lists_none(&sandbox, NODE, CHECK).and(lists_none(&sandbox, NODE, "dns")))?;
        shell(&sandbox, "nft delete table inet advised")
    });

    step("forwarding is turned on again, even after the probe's link was deleted", || {
        shell(&sandbox, "ip link delete pod0; sysctl -w net.ipv4.ip_forward=0 net.ipv6.conf.all.forwarding=0")?;
        eventually("both settings are 1", LISTED_WITHIN, || {
            ensure!(!shell(&sandbox, "sysctl -n net.ipv4.ip_forward net.ipv6.conf.all.forwarding")?.contains('0'));
            Ok(())
        })
    });

    step("a firewall that blocks only the DNS queries of pods is listed", || {
        let rules = "iif lo accept; ct state established accept; udp dport 10053 reject";
        shell(
            &sandbox,
            &format!("nft 'table inet host {{ chain input {{ type filter hook input priority 0; {rules}; }}; }}'"),
        )?;
        eventually("the check fails", LIMIT, || {
            let checked = sandbox.on(NODE, "check").run()?.stdout;
            ensure!(checked.contains("DNS queries of pods"), "{checked}");
            Ok(())
        })?;

        shell(&sandbox, "nft delete table inet host")?;
        eventually("the problem ends", LIMIT, || lists_none(&sandbox, NODE, "dns"))
    });

    step("a rule that rejects is listed with its fix", || advice_repairs(&sandbox, "reject"));
    step("a policy that drops is listed with its fix", || advice_repairs(&sandbox, "policy drop"));
}
