//! Runs cases on one server.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::eventually;
use serde_json::{Value, json};

use super::case::{Case, Verb};
use super::discovery::{Discovery, Resource};
use super::identity::{self, GroupResource, Identity};
use super::outcome::{self, Outcome};
use super::placeholders::Placeholders;
use super::plan;
use super::request::{self, Inputs};
use super::scenario::{Scenario, Scenarios};
use crate::json::{items, text};
use crate::server::{JSON, MERGE_PATCH, Request, Response, Server};

/// The number of cases whose objects are created together, before one wait for the server's caches.
const BATCH_SIZE: usize = 100;

/// How long the server's caches may take to see a new object on a busy machine.
const CACHE_TIMEOUT: Duration = Duration::from_secs(60);

/// The kinds whose status kube-apiserver itself keeps writing.
const SELF_MANAGED_KINDS: [&str; 3] = ["APIService", "CustomResourceDefinition", "FlowSchema"];

/// The namespace, and the name of the pod and the ServiceAccount, in `setup.yaml`.
const SETUP: &str = "guards";

/// One server under comparison.
#[derive(Debug)]
pub(super) struct Side<'a> {
    scenarios: &'a Scenarios,
    admin: Server,
    discovery: Discovery,
    /// The token of the pod in `setup.yaml`.
    token: String,
    /// The namespaces that exist, by scenario.
    namespaces: BTreeMap<String, String>,
    /// The users that have their roles, as `NAMESPACE NAME`.
    users: BTreeSet<String>,
    case_count: u32,
}

/// A case whose objects exist.
#[derive(Debug)]
struct Prepared<'a> {
    case: &'a Case,
    placeholders: Placeholders,
    resource: Resource,
    /// The subject's template, filled in.
    subject: Value,
    collection: String,
}

impl<'a> Side<'a> {
    pub(super) fn new(admin: Server, scenarios: &'a Scenarios) -> Result<Self> {
        let mut side = Self {
            scenarios,
            admin,
            discovery: Discovery::default(),
            token: String::new(),
            namespaces: BTreeMap::new(),
            users: BTreeSet::new(),
            case_count: 0,
        };
        for object in &scenarios.setup {
            side.create(object, SETUP)?;
        }

        let path = format!("/api/v1/namespaces/{SETUP}/serviceaccounts/{SETUP}/token");
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "name": SETUP});
        let body = json!({"spec": {"boundObjectRef": pod, "expirationSeconds": 86_400}});
        let request = Request::write("POST", &path, JSON, &body);
        let issued = eventually("a pod's token", CACHE_TIMEOUT, || side.admin.require(&request))?;
        side.token = text(&issued["status"]["token"]).to_owned();

        Ok(side)
    }

    pub(super) fn resource(&mut self, object: &Value) -> Result<Resource> {
        self.discovery.resource(&mut self.admin, object)
    }

    /// Checks that the server accepts a scenario's objects.
    pub(super) fn try_objects(&mut self, scenario: &Scenario) -> Result<()> {
        let case = Case::new(&scenario.name, "anonymous", Verb::Get);
        self.prepare(&case).map(drop)
    }

    pub(super) fn openapi(&mut self, api_version: &str) -> Result<&Value> {
        self.discovery.openapi(&mut self.admin, api_version)
    }

    /// Returns the outcome of each case.
    pub(super) fn run(&mut self, cases: &[Case]) -> Result<Vec<Outcome>> {
        let mut outcomes = Vec::new();

        for batch in cases.chunks(BATCH_SIZE) {
            let prepared = batch.iter().map(|case| self.prepare(case).with_context(|| case.name()));
            let prepared = prepared.collect::<Result<Vec<_>>>()?;
            self.wait_for_caches()?;

            for prepared in &prepared {
                outcomes.push(self.observe(prepared).with_context(|| prepared.case.name())?);
                self.remove_subject(prepared)?;
            }
        }

        Ok(outcomes)
    }

    /// Waits until authorization and admission know the objects that exist now. Each of the reference's caches follows
    /// its resource in order, so it is enough that they know some newer objects.
    fn wait_for_caches(&mut self) -> Result<()> {
        let scenarios = self.scenarios;
        let cases = scenarios.barriers.iter().map(plan::listed).collect::<Result<Vec<_>>>()?.concat();
        let prepared = cases.iter().map(|case| self.prepare(case)).collect::<Result<Vec<_>>>()?;

        for prepared in &prepared {
            eventually(&prepared.case.name(), CACHE_TIMEOUT, || {
                let outcome = self.observe(prepared)?;
                ensure!(outcome.is_allowed(), "{outcome}");
                Ok(())
            })?;
        }
        Ok(())
    }

    fn prepare<'c>(&mut self, case: &'c Case) -> Result<Prepared<'c>> {
        let scenarios = self.scenarios;
        let scenario = scenarios.get(&case.scenario)?;
        let resource = self.resource(scenario.subject())?;
        let namespace = self.namespace(scenario)?;

        self.case_count += 1;
        let mut placeholders = Placeholders::new(self.case_count, &namespace, text(&scenario.subject()["apiVersion"]));

        if let Identity::User(name) = Identity::parse(&case.identity)
            && self.users.insert(format!("{namespace} {name}"))
        {
            let subject = GroupResource { group: resource.group(), plural: &resource.plural };
            for grant in identity::grants(name, &namespace, subject, scenario.roles.get(name)) {
                self.create(&grant, &namespace)?;
            }
        }

        let mut subject = Value::Null;
        for (index, template) in scenario.objects.iter().enumerate() {
            let is_subject = index == scenario.subject_index();
            let mut object = placeholders.fill(template)?;
            if object["metadata"]["name"].is_null() && (resource.is_stored || !is_subject) {
                object["metadata"]["name"] = placeholders.case.clone().into();
            }

            if !is_subject || (resource.is_stored && !case.is_subject_absent()) {
                placeholders.on_created(&self.create(&object, &namespace)?);
            }
            if is_subject {
                subject = object;
            }
        }

        let collection = resource.collection(&subject, &namespace);
        Ok(Prepared { case, placeholders, resource, subject, collection })
    }

    /// Returns a scenario's namespace, which is created on first use.
    fn namespace(&mut self, scenario: &Scenario) -> Result<String> {
        if let Some(name) = self.namespaces.get(&scenario.name) {
            return Ok(name.clone());
        }

        let name = format!("scenario-{}", self.namespaces.len());
        let metadata = json!({"name": name, "labels": scenario.namespace_labels});
        self.create(&json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}), "")?;
        self.create(&json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}}), &name)?;

        self.namespaces.insert(scenario.name.clone(), name.clone());
        Ok(name)
    }

    /// Creates an object as the administrator, and brings it into the state that its status and metadata describe.
    fn create(&mut self, object: &Value, namespace: &str) -> Result<Value> {
        let collection = self.resource(object)?.collection(object, namespace);
        let created = self.admin.require(&Request::write("POST", &collection, JSON, object))?;

        if let Some(status) = object.get("status") {
            // Only one subresource can approve a request.
            let subresource = if object["kind"] == "CertificateSigningRequest" { "approval" } else { "status" };
            let path = request::path(&collection, object, subresource);
            self.admin.require(&Request::write("PATCH", &path, MERGE_PATCH, &json!({"status": status})))?;
        }
        if object["metadata"]["deletionTimestamp"].is_string() {
            self.admin.delete(&request::path(&collection, object, ""))?;
        }

        Ok(created)
    }

    /// Sends the request of a case, and reads what it stored.
    fn observe(&mut self, prepared: &Prepared<'_>) -> Result<Outcome> {
        let Prepared { case, placeholders, subject, collection, .. } = prepared;
        let change = placeholders.fill(&case.change)?;
        let query = case.query.as_deref().map(|query| placeholders.fill_text(query)).transpose()?;

        let before = self.read(prepared, subject, "")?;
        let current = if case.subresource == "scale" { self.read(prepared, subject, "scale")? } else { before.clone() };
        // A review is never stored, and so has no current form.
        let current = if current.is_null() { subject } else { &current };

        let request = request::build(case, &Inputs { collection, subject, current, change: &change, query });
        let response = self.send_as(prepared, request)?;

        // A create may have changed the name.
        let is_created = response.is_success() && case.is_subject_absent() && case.subresource.is_empty();
        let mut after = self.read(prepared, if is_created { &response.body } else { subject }, "")?;

        if SELF_MANAGED_KINDS.contains(&text(&subject["kind"])) {
            if response.code == 409 && after["metadata"]["resourceVersion"] != before["metadata"]["resourceVersion"] {
                // The server wrote the status between the read and the request.
                return self.observe(prepared);
            }
            if let Some(fields) = after.as_object_mut() {
                // The stored status is the server's again, unless the request was too recent.
                let is_written = response.is_success() && change.get("status").is_some();
                let is_own = is_written && (is_created || case.subresource == "status");
                fields.insert("status".to_owned(), if is_own { &response.body } else { &before }["status"].clone());
            }
        }

        // The verdict of a review is in its status.
        let is_review_denied =
            subject["kind"] == "SelfSubjectAccessReview" && response.body["status"]["allowed"] == false;
        Ok(Outcome {
            code: if is_review_denied { 403 } else { response.code },
            effect: outcome::effect(&before, &after, &change),
            message: text(&response.body["message"]).to_owned(),
        })
    }

    fn send_as(&mut self, prepared: &Prepared<'_>, mut request: Request) -> Result<Response> {
        let Placeholders { case, namespace, .. } = &prepared.placeholders;

        match Identity::parse(&prepared.case.identity) {
            Identity::Anonymous => self.admin.without_certificate().send(&request),
            Identity::Token => {
                request.headers.push(format!("Authorization: Bearer {}", self.token));
                self.admin.without_certificate().send(&request)
            }
            impersonated => {
                request.headers = impersonated.impersonation(namespace, case);
                self.admin.send(&request)
            }
        }
    }

    /// Returns the stored form of an object in the subject's collection, or null if there is none.
    fn read(&mut self, prepared: &Prepared<'_>, object: &Value, subresource: &str) -> Result<Value> {
        if !prepared.resource.is_stored {
            return Ok(Value::Null);
        }

        let path = request::path(&prepared.collection, object, subresource);
        let response = self.admin.send(&Request::get(&path))?;
        ensure!(response.is_success() || response.code == 404, "GET {path}: {}", response.body["message"]);
        Ok(if response.is_success() { response.body } else { Value::Null })
    }

    /// Deletes a subject that is not in a namespace. A changed one, such as a default class, could affect later cases.
    fn remove_subject(&mut self, prepared: &Prepared<'_>) -> Result<()> {
        let is_read = Verb::READS.contains(&prepared.case.verb);
        if !prepared.resource.is_stored || prepared.collection.contains("/namespaces/") || is_read {
            return Ok(());
        }

        let path = request::path(&prepared.collection, &prepared.subject, "");
        let deleted = self.admin.send(&Request::write("DELETE", &path, JSON, &json!({})))?;
        if !items(&deleted.body["metadata"]["finalizers"]).is_empty() {
            self.admin.send(&Request::write(
                "PATCH",
                &path,
                MERGE_PATCH,
                &json!({"metadata": {"finalizers": null}}),
            ))?;
        }
        Ok(())
    }
}
