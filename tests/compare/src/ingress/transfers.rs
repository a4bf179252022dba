//! Compares how traffic behaves over time: body framings, slow peers, long streams and concurrency.
//!
//! Each scenario of `transfers.yaml` runs on each of its sites and protocols, through Mesh and through the reference.
//! All of them run at once, so the comparison takes as long as the longest.

mod backend;
mod bodies;
mod client;
mod scenario;
mod transfer;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use anyhow::{Result, ensure};
use cluster::SeededRng;

use self::scenario::Catalog;
use self::transfer::Transfer;
use crate::difference::{ABSENT, Difference};
use crate::files::read_yaml;
use crate::ingress::case::Class;
use crate::ingress::lab::{Lab, MESH_PORTS, reference_ports};
use crate::report::Report;

/// The same transfer through both proxies.
struct Pair {
    site: String,
    reference: Arc<Transfer>,
    mesh: Arc<Transfer>,
}

/// Runs the scenarios. Returns everything that was observed, as text.
pub(crate) fn compare(data: &Path, classes: &[Class], seed: u64, lab: &mut Lab, report: &mut Report) -> Result<String> {
    let mut catalog: Catalog = read_yaml(&data.join("transfers.yaml"))?;
    for site in catalog.scenarios.iter().flat_map(|scenario| &scenario.sites) {
        ensure!(catalog.sites.contains_key(site), "transfers.yaml has no site {site}");
    }
    catalog.sites.retain(|_, site| classes.contains(&site.class));

    backend::create_services()?;
    let _references = lab.deploy_together(classes.iter().map(|&class| (class, catalog.ingresses(class))))?;

    let pairs = plan(catalog, seed);
    let transfers: Vec<_> = pairs.iter().flat_map(|pair| [pair.reference.clone(), pair.mesh.clone()]).collect();
    let _backends = backend::start(transfers.clone())?;
    thread::scope(|scope| {
        for (index, transfer) in transfers.iter().enumerate() {
            scope.spawn(move || client::run(index, transfer));
        }
    });

    let mut observations = String::new();
    for pair in &pairs {
        pair.evaluate(report);
        observations += &format!("{}\n  {:?}\n  {:?}\n", pair.name(), pair.reference.facts(), pair.mesh.facts());
    }
    Ok(observations)
}

fn plan(catalog: Catalog, seed: u64) -> Vec<Pair> {
    let mut rng = SeededRng::new(seed);
    let mut pairs = Vec::new();

    for scenario in &catalog.scenarios {
        for (name, site) in catalog.sites.iter().filter(|(name, _)| scenario.sites.contains(name)) {
            for &protocol in &scenario.protocols {
                let scenario = scenario.with_random_sizes(&mut rng);
                let transfer = |ports| Arc::new(Transfer::new(scenario.clone(), scenario::host(name), protocol, ports));
                let reference = transfer(reference_ports(site.class));
                pairs.push(Pair { site: name.clone(), reference, mesh: transfer(MESH_PORTS) });
            }
        }
    }
    pairs
}

impl Pair {
    fn name(&self) -> String {
        format!("{}/{}/{:?}", self.mesh.scenario.name, self.site, self.mesh.protocol)
    }

    fn evaluate(&self, report: &mut Report) {
        let reference = self.reference.facts();
        let mesh = self.mesh.facts();
        report.count("transfers", 1);

        if let Some(error) = reference.get(client::SETUP_ERROR).or(mesh.get(client::SETUP_ERROR)) {
            return report.add_unobserved(&self.name(), error.clone());
        }

        // Two proxies that fail alike, for example because the backend is broken, must not count as agreeing.
        for (name, expected) in &self.mesh.scenario.expect {
            if mesh.get(name.as_str()) != Some(expected) {
                report.add_unobserved(&self.name(), format!("Mesh's {name} is not {expected}: {mesh:?}"));
            }
        }

        let names: BTreeSet<&str> = reference.keys().chain(mesh.keys()).copied().collect();
        for name in names.into_iter().filter(|name| reference.get(name) != mesh.get(name)) {
            report.add(Difference {
                cause: name.to_owned(),
                case: self.name(),
                reference: reference.get(name).map_or(ABSENT, String::as_str).to_owned(),
                mesh: mesh.get(name).map_or(ABSENT, String::as_str).to_owned(),
                ..Difference::default()
            });
        }
    }
}
