//! Sets the clocks of running nodes a month ahead and corrects them. Nothing may expire, and everything must recover
//! without a restart.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Kubectl, Sandbox, eventually, step};
use jiff::Timestamp;
use serde_json::json;

const BEFORE: &str = include_str!("clock_jump/before.yaml");

/// The target is a minute. The rest is slack for a busy machine.
const LIMIT: Duration = Duration::from_secs(90);

/// An API server that is ahead has a certificate that is not valid yet.
const AHEAD: &str = "--insecure-skip-tls-verify";

#[test]
fn cluster_recovers_from_clocks_that_were_ahead() {
    let sandbox = Sandbox::start("clock-jump", 3).unwrap();
    let kubectl = sandbox.newest("node-1");
    let others = sandbox.newest("node-2");

    step("a pod and a Job run, and another Job has finished", || {
        kubectl.prints("apply -f -", BEFORE, &[])?;
        kubectl.becomes("get job running -o jsonpath={.status.ready}", &["1"], LIMIT)?;
        kubectl.becomes("get pod resident", &["Running"], LIMIT)?;
        kubectl.becomes("get job finished", &["Complete"], LIMIT).map(drop)
    });

    let first_token = read_token(&others, "resident").unwrap();

    step("a node whose clock jumps is named by another", || {
        sandbox.chaos("clock node-1 --by 720h")?;
        wait_for_status(&sandbox, |status| status.contains("the clock of node-1 is about 30 days ahead"))
    });

    step("that voter gets no API clients", || {
        let addresses = "get endpointslice kubernetes -o jsonpath={.endpoints[*].addresses[0]}";

        eventually("the Service `kubernetes` has two endpoints", LIMIT, || {
            let listed = others.prints(addresses, "", &[])?;
            ensure!(listed.split_whitespace().count() == 2, "{listed}");
            Ok(())
        })
    });

    step("its pod's new token is valid for the other voters", || {
        let renewed = eventually("the token is renewed", LIMIT, || {
            let token = read_token(&others, "resident")?;
            ensure!(token != first_token, "it is unchanged");
            Ok(token)
        })?;
        review(&others, &renewed)
    });

    step("with all clocks ahead, the CronJob runs and a pod gets a token", || {
        sandbox.chaos("clock node-2 --by 720h")?;
        sandbox.chaos("clock node-3 --by 720h")?;
        wait_for_schedule(&kubectl, |hours_ahead| hours_ahead > 700)?;

        kubectl.prints(&format!("{AHEAD} run app --image=mesh.test/busybox:1 --command -- sleep 9999"), "", &[])?;
        kubectl.becomes(&format!("{AHEAD} get pod app"), &["Running"], LIMIT).map(drop)
    });

    step("after the correction, the token is replaced and the CronJob runs again", || {
        sandbox.chaos("heal")?;
        eventually("the pod's token is accepted", LIMIT, || review(&kubectl, &read_token(&kubectl, "app")?))?;
        wait_for_schedule(&kubectl, |hours_ahead| hours_ahead == 0)?;
        wait_for_status(&sandbox, |status| !status.contains("the clock of"))
    });

    step("nothing has expired", || {
        let counts = "get job running -o jsonpath=active={.status.active},failed={.status.failed},";
        kubectl.prints(counts, "", &["active=1,failed=,"])?;
        kubectl.prints("get job finished", "", &["Complete"])?;
        kubectl.prints("get events --field-selector involvedObject.name=finished", "", &["Completed"]).map(drop)
    });
}

fn wait_for_status(sandbox: &Sandbox, is_expected: fn(&str) -> bool) -> Result<()> {
    eventually("the status reflects the clocks", LIMIT, || {
        let status = sandbox.on("node-2", "status").run()?;
        ensure!(status.stdout.contains("node-1") && is_expected(&status.stdout), "{status}");
        Ok(())
    })
}

fn wait_for_schedule(kubectl: &Kubectl, is_expected: fn(i64) -> bool) -> Result<()> {
    eventually("the CronJob runs", LIMIT, || {
        let get = format!("{AHEAD} get cronjob tick -o jsonpath={{.status.lastScheduleTime}}");
        let last: Timestamp = kubectl.prints(&get, "", &[])?.trim().parse()?;
        ensure!(is_expected(last.duration_since(Timestamp::now()).as_hours()), "it last ran at {last}");
        Ok(())
    })
}

fn read_token(kubectl: &Kubectl, pod: &str) -> Result<String> {
    kubectl.prints(&format!("exec {pod} -- cat /var/run/secrets/kubernetes.io/serviceaccount/token"), "", &[])
}

fn review(kubectl: &Kubectl, token: &str) -> Result<()> {
    let review =
        json!({ "apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": { "token": token.trim() } });

    kubectl.prints("create -f - -o jsonpath={.status.authenticated}", &review.to_string(), &["true"]).map(drop)
}
