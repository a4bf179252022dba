//! The course of a run: every client tries every frontend, and then pods are replaced under open flows.

use std::net::SocketAddr;
use std::path::Path;
use std::thread;

use anyhow::{Result, anyhow};
use cluster::SeededRng;
use parking_lot::Mutex;

use super::flow::{Flow, Protocol};
use super::lab::{Client, Lab};
use super::plan::{
    self, GROUPS, HOST_PORT, NODE_ADDRESS, NODES, PODS, Pod, PodKind, REPLACED, REPLACED_HOST_PORT, Service,
    TARGET_PORT, node_frontends,
};
use super::probe::{Probe, health, stable};
use super::{Observations, Subject, routes};

/// The number of probes that run at once. It is below the servers' listen backlog.
const WORKERS: usize = 100;

/// Observes the surrounding cluster.
pub(super) fn observe(data: &Path, seed: u64) -> Result<Observations> {
    let mut random = SeededRng::new(seed);
    let services = plan::services(&mut random);

    let mut lab = Lab::start(&services)?;
    PODS.into_iter().try_for_each(|pod| lab.create(pod))?;
    lab.settle()?;

    let mut clients = vec![Client::outside()?, Client::node("node-1")?];
    for pod in ["host-2", "pod-1", "pod-2", "backend-1", "backend-2"] {
        clients.push(Client::pod(pod)?);
    }

    let mut run = Run { lab, services, clients: &clients, flows: Vec::new(), observations: Vec::new() };
    run.observe_other_addresses()?;
    for group in GROUPS {
        run.observe_new_flows("steady", group)?;
    }
    run.replace_pods(random.pick::<&str>(&NODES))?;

    run.observations.extend(routes::observe(data, &Client::pod("pod-1")?)?);
    Ok(run.observations)
}

struct Run<'a> {
    lab: Lab,
    services: Vec<Service>,
    clients: &'a [Client],
    flows: Vec<(Probe<'a>, Flow)>,
    observations: Observations,
}

impl<'a> Run<'a> {
    /// Each frontend has one eligible endpoint at a time, so that open flows have the same course on both clusters.
    fn replace_pods(&mut self, second_node: &'static str) -> Result<()> {
        let kind = PodKind::HostPort(REPLACED_HOST_PORT);
        let first = Pod { name: "first", node: NODES[0], groups: &[REPLACED], kind };
        let second = Pod { name: "second", node: second_node, kind: PodKind::Plain, ..first };
        let third = Pod { name: "third", ..first };

        // A UDP client may start before its server.
        self.open_flows(Protocol::Udp)?;
        self.observe_stage("no pod yet")?;

        self.lab.create(first)?;
        self.lab.settle()?;
        self.open_flows(Protocol::Tcp)?;
        self.observe_stage("first is ready")?;

        self.lab.terminate(first)?;
        self.observe_stage("first terminates")?;

        self.lab.create(second)?;
        self.observe_stage("second is ready")?;

        self.lab.stop(first)?;
        self.observe_stage("first is gone")?;

        self.lab.terminate(second)?;
        self.lab.stop(second)?;
        self.observe_stage("all are gone")?;

        self.lab.create(third)?;
        self.observe_stage("third is ready")
    }

    fn open_flows(&mut self, protocol: Protocol) -> Result<()> {
        let mut probes = self.group_probes(REPLACED);
        probes.retain(|probe| probe.protocol == protocol);

        // The probes with new flows report the frontends that accept no connection.
        let opened = in_parallel(probes, |probe| {
            let flow = probe.client.run(|| Ok(Flow::open(protocol, probe.address).ok()))?;
            Ok(flow.map(|flow| (probe, flow)))
        })?;
        self.flows.extend(opened.into_iter().flatten());
        Ok(())
    }

    fn observe_stage(&mut self, stage: &str) -> Result<()> {
        self.lab.settle()?;

        let resumed = in_parallel(self.flows.iter().collect(), |(probe, flow): &(Probe<'_>, Flow)| {
            let subject = Subject { stage: format!("{stage}, open flow"), ..probe.subject.clone() };
            stable(&subject, || probe.resume(flow)).map(|result| (subject, result))
        })?;
        self.observations.extend(resumed);

        self.observe_new_flows(stage, REPLACED)
    }

    fn observe_new_flows(&mut self, stage: &str, group: &str) -> Result<()> {
        self.sample(stage, self.group_probes(group), self.lab.group_size(group))?;

        for service in self.services.iter().filter(|service| service.group == group) {
            let Some(port) = service.health_port() else { continue };

            let probes = self.probes(&service.to_string(), &[("health check port", (NODE_ADDRESS, port).into())]);
            for probe in probes.into_iter().filter(|probe| probe.protocol == Protocol::Tcp) {
                let result = probe.client.run(|| stable(&probe.subject, || health(probe.address)))?;
                self.observations.push((Subject { stage: stage.into(), ..probe.subject }, result));
            }
        }
        Ok(())
    }

    fn observe_other_addresses(&mut self) -> Result<()> {
        let mut addresses = vec![
            ("unused cluster IP", ([10, 43, 9, 9], TARGET_PORT).into()),
            ("unused port of a cluster IP", (self.services[0].cluster_address().ip(), TARGET_PORT).into()),
        ];
        for pod in ["backend-1", "host-1"] {
            addresses.push((pod, SocketAddr::new(Client::pod(pod)?.address.parse()?, TARGET_PORT)));
        }

        self.sample("steady", self.probes("no-service", &addresses), 1)
    }

    fn sample(&mut self, stage: &str, probes: Vec<Probe<'_>>, endpoints: usize) -> Result<()> {
        let sampled = in_parallel(probes, |probe| {
            let result = probe.client.run(|| stable(&probe.subject, || probe.sample(endpoints)))?;
            Ok((Subject { stage: stage.into(), ..probe.subject }, result))
        })?;

        self.observations.extend(sampled);
        Ok(())
    }

    /// Returns the probes for all frontends of a group's pods.
    fn group_probes(&self, group: &str) -> Vec<Probe<'a>> {
        let mut probes = match group {
            "near" => self.probes("host-port", &node_frontends(HOST_PORT)),
            REPLACED => self.probes("replaced-host-port", &node_frontends(REPLACED_HOST_PORT)),
            _ => Vec::new(),
        };

        for service in self.services.iter().filter(|service| service.group == group) {
            let is_sticky = service.has_affinity && group == "both";
            let of_service = self.probes(&service.to_string(), &service.frontends());
            probes.extend(of_service.into_iter().map(|probe| Probe { is_sticky, ..probe }));
        }
        probes
    }

    fn probes(&self, case: &str, frontends: &[(&str, SocketAddr)]) -> Vec<Probe<'a>> {
        let mut probes = Vec::new();
        for &(frontend, address) in frontends {
            for client in self.clients.iter().filter(|client| client.is_on_host || !address.ip().is_loopback()) {
                for protocol in [Protocol::Tcp, Protocol::Udp] {
                    let subject = Subject {
                        case: case.into(),
                        client: client.name.into(),
                        frontend: frontend.into(),
                        protocol: format!("{protocol:?}").to_uppercase(),
                        ..Subject::default()
                    };
                    probes.push(Probe { subject, client, protocol, address, is_sticky: false });
                }
            }
        }
        probes
    }
}

/// Returns the job's result for each input, in any order.
fn in_parallel<I: Send, T: Send>(inputs: Vec<I>, job: impl Fn(I) -> Result<T> + Sync) -> Result<Vec<T>> {
    let queue = Mutex::new(inputs);
    let work = || std::iter::from_fn(|| queue.lock().pop()).map(&job).collect::<Result<Vec<T>>>();

    thread::scope(|scope| {
        let workers: Vec<_> = (0..WORKERS).map(|_| scope.spawn(work)).collect();

        let mut results = Vec::new();
        for worker in workers {
            results.extend(worker.join().map_err(|_| anyhow!("a thread panicked"))??);
        }
        Ok(results)
    })
}
