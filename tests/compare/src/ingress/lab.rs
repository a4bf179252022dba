//! Gives Mesh and a reference the same Ingresses, and sends requests to both.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::{slice, thread};

use anyhow::{Result, anyhow, ensure};

use crate::ingress::api::{INGRESSES, TIMEOUT, manifest};
use crate::ingress::backend::{self, Backends};
use crate::ingress::case::{Backend, Case, Class, Ingress, PathType, Protocol, Request, Rule};
use crate::ingress::certificates::Certificates;
use crate::ingress::client::{Client, Ports};
use crate::ingress::difference::{Comparison, Outcome};
use crate::ingress::fixtures::{self, MARKER_SET};
use crate::ingress::inputs::Vocabulary;
use crate::ingress::{nginx, traefik};
use crate::process::Process;
use crate::server::Server;

pub(crate) const MESH_PORTS: Ports = Ports { http: 80, https: 443 };

/// Requests in flight. A few are enough to keep the proxies busy.
const CONCURRENCY: usize = 4;

/// Mesh may load Ingresses that arrive together in any order. The second marker arrives after all of them.
const MARKERS: usize = 2;

const MARKER_BACKEND: Backend = Backend { service: MARKER_SET, port: backend::PORTS.start };

pub(crate) struct Lab {
    data: PathBuf,
    logs: PathBuf,
    /// Whether the Ingresses have the class `mesh` instead of the reference's.
    default_class: bool,
    certificates: Certificates,
    backends: Backends,
    /// The running reference, and its Ingresses.
    deployment: Option<Deployment>,
    next_id: AtomicU64,
}

struct Deployment {
    class: Class,
    ingresses: Vec<Ingress>,
    process: Process,
}

impl Lab {
    pub(crate) fn start(data: &Path, logs: &Path, vocabulary: &Vocabulary, default_class: bool) -> Result<Self> {
        let certificates = Certificates::generate()?;
        nginx::prepare(data, &certificates)?;

        let mut api = cluster::eventually("the API", TIMEOUT, Server::on_node)?;
        fixtures::create(&mut api, &certificates)?;
        traefik::create_middlewares(&mut api, &vocabulary.middlewares)?;

        Ok(Self {
            data: data.to_owned(),
            logs: logs.to_owned(),
            default_class,
            certificates,
            backends: Backends::start()?,
            deployment: None,
            next_id: AtomicU64::new(0),
        })
    }

    /// Replaces all Ingresses, and waits until Mesh and the reference serve the new ones.
    pub(crate) fn deploy(&mut self, class: Class, ingresses: &[Ingress]) -> Result<()> {
        if self.deployment.as_ref().is_some_and(|current| current.class == class && current.ingresses == ingresses) {
            return Ok(());
        }

        Server::on_node()?.delete(INGRESSES)?;
        let process = self.add(class, 0, ingresses)?;

        self.deployment = Some(Deployment { class, ingresses: ingresses.to_vec(), process });
        Ok(())
    }

    /// Like [`Self::deploy`], for several classes at once. Returns the running references.
    pub(crate) fn deploy_together(
        &mut self,
        classes: impl Iterator<Item = (Class, Vec<Ingress>)>,
    ) -> Result<Vec<Process>> {
        Server::on_node()?.delete(INGRESSES)?;

        let mut references = Vec::new();
        let mut older = 0;
        for (class, ingresses) in classes {
            references.push(self.add(class, older, &ingresses)?);
            older += ingresses.len() + MARKERS;
        }
        Ok(references)
    }

    /// Creates Ingresses after `older` others, and returns their reference once both proxies serve them.
    fn add(&mut self, class: Class, older: usize, ingresses: &[Ingress]) -> Result<Process> {
        let mut api = Server::on_node()?;
        for (position, ingress) in (older..).zip(ingresses) {
            api.create(INGRESSES, &manifest(class, self.class_name(class), position, ingress))?;
        }

        let markers: [Ingress; MARKERS] = std::array::from_fn(|_| self.marker(class));
        let process = self.start_reference(class, &[ingresses, &markers].concat())?;
        for (index, marker) in markers.iter().enumerate() {
            api.create(INGRESSES, &manifest(class, self.class_name(class), older + ingresses.len() + index, marker))?;
            self.await_marker("Mesh", MESH_PORTS, marker)?;
        }
        self.await_marker(class.name(), reference_ports(class), &markers[1])?;
        Ok(process)
    }

    /// Sends the cases of the deployed sets.
    pub(crate) fn compare_all(&self, sets: &[Vec<Case>]) -> Result<Vec<Comparison>> {
        thread::scope(|scope| {
            let compare_share = |share: &[Vec<Case>]| Vec::from_iter(share.iter().map(|set| self.compare_set(set)));
            let shares = sets.chunks(sets.len().div_ceil(CONCURRENCY));
            let threads: Vec<_> = shares.map(|share| scope.spawn(move || compare_share(share))).collect();

            let mut comparisons = Vec::new();
            for thread in threads {
                for set in thread.join().map_err(|_| anyhow!("a thread panicked"))? {
                    comparisons.extend(set?);
                }
            }
            Ok(comparisons)
        })
    }

    /// Deploys only the Ingresses of a case, and sends its request.
    pub(crate) fn compare_alone(&mut self, case: &Case) -> Result<Comparison> {
        self.deploy(case.class, &case.ingresses)?;
        Ok(self.compare_set(slice::from_ref(case))?.remove(0))
    }

    fn compare_set(&self, cases: &[Case]) -> Result<Vec<Comparison>> {
        let mut reference_client = Client::new(reference_ports(cases[0].class), &self.certificates);
        let mut mesh_client = Client::new(MESH_PORTS, &self.certificates);

        let compare = |case: &Case| {
            let substitute = case.substitute_request();
            let mut reference = self.observe(&mut reference_client, substitute.as_ref().unwrap_or(&case.request))?;
            reference.location = reference.location.map(nginx::finish_location);

            // The checks of an undeclared path protect only a 404. Class `mesh` falls through to wildcard hosts there.
            if self.default_class && reference.is_undeclared {
                reference = Outcome { status: 404, location: None, ..reference };
            }

            let mesh = self.observe(&mut mesh_client, &case.request)?;

            Ok(Comparison { case: case.clone(), reference, mesh })
        };
        cases.iter().map(compare).collect()
    }

    fn observe(&self, client: &mut Client, request: &Request) -> Result<Outcome> {
        let id = self.new_id();
        let response = client.send(request, &id)?;

        Ok(Outcome {
            status: response.status,
            location: response.location,
            is_undeclared: response.is_undeclared,
            delivery: self.backends.take_delivery(&id),
        })
    }

    fn start_reference(&mut self, class: Class, ingresses: &[Ingress]) -> Result<Process> {
        // Traefik follows the API. nginx stops here, so no request can reach its old configuration.
        let running = self.deployment.take().filter(|current| current.class == Class::Traefik);

        match (class, running) {
            (Class::Nginx, _) => nginx::start(ingresses, &self.logs),
            (Class::Traefik, Some(running)) => Ok(running.process),
            (Class::Traefik, None) => traefik::start(&self.data, &self.logs, self.class_name(class)),
        }
    }

    /// Returns an Ingress for a new path. A proxy that serves it has seen all older Ingresses.
    fn marker(&self, class: Class) -> Ingress {
        let rule = Rule {
            host: fixtures::domain(MARKER_SET),
            path: format!("/{}", self.new_id()),
            path_type: PathType::Exact,
            backend: MARKER_BACKEND,
        };
        let mut marker = Ingress { rules: vec![rule], tls: true, ..Ingress::default() };

        // It must outrank rules without a host, and show that Traefik has loaded the Middlewares too.
        if class == Class::Traefik {
            marker.annotations.insert("router.priority".to_owned(), "100000".to_owned());
            marker.middlewares.push("add".to_owned());
        }

        marker
    }

    fn await_marker(&self, proxy: &str, ports: Ports, marker: &Ingress) -> Result<()> {
        let Rule { host, path, .. } = marker.rules[0].clone();
        let request = Request {
            client: Ipv4Addr::new(198, 51, 100, 1),
            protocol: Protocol::Https,
            server_name: host.clone(),
            certificate: None,
            method: "GET".to_owned(),
            host: Some(host),
            target: path,
            headers: Vec::new(),
        };

        let mut client = Client::new(ports, &self.certificates);
        let step = format!("{proxy} loads the Ingresses (see the logs in {})", self.logs.display());
        cluster::eventually(&step, TIMEOUT, || {
            let outcome = self.observe(&mut client, &request)?;
            ensure!(outcome.backend() == Some(MARKER_BACKEND), "the response is {outcome}");
            Ok(())
        })
    }

    fn class_name(&self, class: Class) -> &'static str {
        if self.default_class { "mesh" } else { class.name() }
    }

    fn new_id(&self) -> String {
        self.next_id.fetch_add(1, Ordering::Relaxed).to_string()
    }
}

pub(crate) fn reference_ports(class: Class) -> Ports {
    match class {
        Class::Nginx => nginx::PORTS,
        Class::Traefik => traefik::PORTS,
    }
}
