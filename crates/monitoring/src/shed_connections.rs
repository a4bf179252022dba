//! The metric of connections that listeners closed to stay within their limits.

use std::fmt;

use connection_budget::{ShedCount, shed_counts};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;

/// Exports this process's counts.
#[derive(Debug)]
pub struct ShedConnections;

impl Collector for ShedConnections {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let help = "Number of connections closed to stay within a limit";
        let mut family = encoder.encode_descriptor(ShedCount::METRIC, help, None, MetricType::Counter)?;
        for count in shed_counts() {
            ConstCounter::new(count.total).encode(family.encode_family(&count.labels)?)?;
        }
        Ok(())
    }
}
