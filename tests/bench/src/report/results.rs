//! The input of the tables and the chart, and the format of their numbers.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};

use crate::row::Outcome;

/// Results by the name of their benchmark.
pub(super) type Outcomes = BTreeMap<String, Outcome>;

/// Everything that a report publishes.
pub(super) struct Results {
    /// A Markdown list of the binary, the machine and the peers.
    pub(super) description: String,
    pub(super) outcomes: Outcomes,
}

impl Results {
    pub(super) fn get(&self, benchmark: &str) -> Result<&Outcome> {
        self.outcomes.get(benchmark).with_context(|| format!("{benchmark} was not measured"))
    }
}

/// Formats a value with up to three significant digits, or as an integer if it has more, followed by its unit.
///
/// # Errors
/// Fails if the value cannot be a result, such as the quotient of a division by zero.
pub(super) fn quantity(value: f64, unit: &str) -> Result<String> {
    ensure!(value.is_finite() && value >= 0.0, "{value} {unit} is not a valid result");

    let number = match value {
        99.95.. => grouped(value.round() as u64),
        0.995.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    };
    Ok(format!("{number} {unit}").trim_end().to_owned())
}

/// Formats an integer with commas between thousands.
pub(super) fn grouped(number: u64) -> String {
    if number < 1000 { number.to_string() } else { format!("{},{:03}", grouped(number / 1000), number % 1000) }
}

/// Returns invented results for every benchmark of the report.
#[cfg(test)]
pub(super) fn sample() -> Results {
    use crate::row::Measurement;

    let of = |value: f64, cpu: f64| {
        Outcome::from(Measurement { value, cpu, latency: Some([value, value * 1.5]), ..Measurement::default() })
    };
    let life = |cpu: f64| of(1.0, cpu).with_peer("upstream", of(9.0, 80.0));
    let server = |cpu: f64| of(1000.0, cpu).with_detail("failed", 0.0);
    let proxies = server(66.0)
        .with_peer("nginx", server(51.0))
        .with_peer("haproxy", server(46.0))
        .with_peer("traefik", server(196.0).with_detail("failed", 3.0));
    let start = |seconds: f64| of(seconds, seconds * 7.0).with_detail("emptyMebibytes", 100.0);
    let idle = |agent: &str, mebibytes: f64| {
        of(mebibytes + 190.0, mebibytes / 2.0)
            .with_detail(agent, mebibytes)
            .with_detail("containerdMebibytes", 50.0)
            .with_detail("shimsMebibytes", 140.0)
    };
    let relayed = of(700.0, 9.0).with_peer("gso", of(1200.0, 4.0));
    let direct = relayed.clone().with_peer("veth", of(15_300.0, 1.0));
    let aged = of(1.25, 5.5)
        .with_detail("newMillisecondsPerSecond", 5.0)
        .with_detail("fullMillisecondsPerSecond", 5.2)
        .with_detail("newStartSeconds", 1.0)
        .with_detail("fullStartSeconds", 2.0);

    let outcomes = [
        ("life-deploy", life(8.0)),
        ("life-roll", life(16.0)),
        ("life-jobs", life(10.0)),
        ("life-delete", life(5.0)),
        ("life-memory", of(125.0, 1.0).with_peer("upstream", of(1250.0, 9.0))),
        ("node-start", start(20.0).with_peer("upstream", start(40.0))),
        ("node-idle", idle("meshMebibytes", 60.0).with_peer("upstream", idle("kubeletMebibytes", 100.0))),
        ("failover", of(340.0, 0.0)),
        ("failover-slow", of(440.0, 0.0)),
        ("dead-machine", of(1500.0, 0.0)),
        ("volume-failover-drain", of(1.75, 0.0).with_detail("lostWrites", 0.0)),
        ("volume-failover-cut", of(31.0, 0.0).with_detail("outageSeconds", 32.0).with_detail("lostSeconds", 9.0)),
        ("ingress-http1", proxies.clone()),
        ("ingress-h2-small", proxies.clone()),
        ("ingress-h2-large", proxies.clone()),
        ("ingress-handshake", proxies),
        ("dns-query", server(9.5).with_peer("unbound", server(12.5)).with_peer("coredns", server(40.0))),
        ("overlay-lan", direct.clone()),
        ("overlay-lossy", direct),
        ("overlay-relay", relayed),
        ("quiet-home-line", of(6.0, 0.0)),
        ("quiet-home-disk", of(0.25, 0.0)),
        ("wear-idle", of(0.25, 0.0)),
        ("wear-leases", of(1.5, 0.0)),
        ("wear-failover-small", of(2.0, 0.0)),
        ("wear-failover-large", of(1.0, 0.0)),
        ("ageing-growth", of(3.0, -0.1).with_detail("descriptors", 0.0).with_detail("files", 4.0)),
        ("ageing-idle", aged),
        ("fleet-join", of(20.0, 0.0)),
        ("fleet-deploy", of(60.0, 0.0)),
        ("fleet-lose", of(12.0, 0.0)),
    ];

    let outcomes = outcomes.into_iter().map(|(name, outcome)| (name.to_owned(), outcome)).collect();
    Results { description: "- **Binary:** Mesh".to_owned(), outcomes }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_quantities() {
        let cases = [
            (0.0, "0.00 s"),
            (0.204, "0.20 s"),
            (0.999, "1.0 s"),
            (7.34, "7.3 s"),
            (83.21, "83.2 s"),
            (99.96, "100 s"),
            (999.6, "1,000 s"),
            (1_002_030.0, "1,002,030 s"),
        ];
        for (value, expected) in cases {
            assert_eq!(quantity(value, "s").unwrap(), expected);
        }

        for value in [f64::NAN, f64::INFINITY, -1.0] {
            assert!(quantity(value, "s").is_err(), "{value}");
        }
    }
}
