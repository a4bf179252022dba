//! Tries the pod network's kernel features, and describes each failure with its fix.

use std::io;

use container_runtime::{HostPart, HostProblem, HostReport};
use net_pod::host_check::{Ruleset, try_rules, try_tun, try_veth};
use net_pod::services::NftError;
use tokio::task::spawn_blocking;

const MODULES_FIX: &str = "load the kernel's modules: `modprobe -a nf_tables nft_chain_nat nft_ct nft_nat nft_masq \
    nft_fib_inet nft_reject_inet nft_numgen nft_hash nft_redir`; reboot if the kernel was upgraded";

pub(super) async fn check() -> HostReport {
    let (mut report, veth, tun) = tokio::join!(check_rules(try_rules), blocking(try_veth), blocking(try_tun));

    if let Err(error) = veth {
        let fix = "run `modprobe veth`; reboot if the kernel was upgraded; a container needs --privileged";
        report.problems.push(blocker(HostPart::Veth, format!("cannot create a pod's network: {error}"), fix));
    }
    if let Err(error) = tun {
        let fix = "run `modprobe tun`; in Docker, add --device /dev/net/tun; in Proxmox, pass that device through";
        report.problems.push(blocker(HostPart::Tun, format!("cannot open /dev/net/tun: {error}"), fix));
    }
    report
}

/// Tries all rules at once, so that a healthy host runs nft only once.
async fn check_rules<F: Future<Output = Result<(), NftError>>>(try_rules: impl Fn(Ruleset) -> F) -> HostReport {
    let Err(complete_error) = try_rules(Ruleset::Complete).await else { return HostReport::default() };

    let part = HostPart::Nftables;
    let problem = match (complete_error, try_rules(Ruleset::Essential).await) {
        (NftError::Timeout, _) | (_, Err(NftError::Timeout)) => {
            return HostReport { untested: vec![part], ..HostReport::default() };
        }
        (_, Err(NftError::Program { source, .. })) => {
            blocker(part, format!("cannot run nft: {source}"), "install nftables: apt-get install -y nftables")
        }
        (_, Err(error)) => blocker(part, format!("cannot load the nftables rules for pods: {error}"), MODULES_FIX),
        (error, Ok(())) => {
            let message = format!("using IPv6, session affinity or address pools can stop Service updates: {error}");
            HostProblem { blocks_pods: false, ..blocker(part, message, MODULES_FIX) }
        }
    };
    HostReport { problems: vec![problem], ..HostReport::default() }
}

async fn blocking(operation: fn() -> io::Result<()>) -> io::Result<()> {
    spawn_blocking(operation).await?
}

fn blocker(part: HostPart, message: String, fix: &str) -> HostProblem {
    HostProblem { part, blocks_pods: true, message, fix: fix.to_owned() }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn only_essential_rules_block_pods() {
        let rejected = || Err(NftError::Failed("No such file or directory".to_owned()));

        let report = check_rules(|_| ready(rejected())).await;
        assert!(report.blockers().any(|problem| problem.fix.contains("modprobe")));

        let report = check_rules(|ruleset| ready(if ruleset == Ruleset::Complete { rejected() } else { Ok(()) })).await;
        assert!(!report.problems[0].blocks_pods);

        let report = check_rules(|_| ready(Err(NftError::Timeout))).await;
        assert_eq!(report, HostReport { problems: Vec::new(), untested: vec![HostPart::Nftables] });
    }
}
