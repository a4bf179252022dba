//! A client that reads and writes shared registers, and creates and deletes objects of its own.
//!
//! Writers contend on the registers, so an update can conflict, and a patch applied twice would undo another write.
//! Requests are never retried. An unanswered request stays unknown, and the checker resolves it from the watch events.

use std::collections::VecDeque;
use std::sync::Arc;

use serde_json::json;

use super::api::Api;
use super::history::{Action, History, Token};
use super::rng::SeededRng;
use super::{COLLECTION, REGISTERS};
use crate::connection::HttpResponse;

/// The number of its own objects that a writer keeps. It deletes older ones.
const MAX_OWN: usize = 12;

const JSON: &str = "application/json";
const MERGE: &str = "application/merge-patch+json";

/// A writing client. Its tokens contain its number, which makes them unique.
#[derive(Debug)]
pub(super) struct Writer {
    pub(super) api: Api,
    pub(super) history: Arc<History>,
    pub(super) rng: SeededRng,
    /// The writer's unique number.
    number: u64,
    written: u64,
    own: VecDeque<String>,
}

impl Writer {
    pub(super) fn new(api: Api, history: Arc<History>, number: u64, seed: u64) -> Self {
        let rng = SeededRng::new(seed ^ (number << 32));
        Self { api, history, rng, number, written: 0, own: VecDeque::new() }
    }

    /// Performs one random operation, which takes one or two requests.
    pub(super) fn turn(&mut self) {
        let register = register(self.rng.below(REGISTERS));
        match self.rng.below(10) {
            0..=3 => self.patch(&register),
            4..=7 => self.update(&register),
            _ if self.own.len() < MAX_OWN => self.create_own(),
            _ => self.delete_own(),
        }
    }

    /// Reads one register.
    pub(super) fn read_one(&mut self) {
        let register = register(self.rng.below(REGISTERS));
        self.read(&register);
    }

    /// Creates an object, and returns its revision if the write was acknowledged.
    pub(super) fn create(&mut self, key: &str) -> Option<u64> {
        let token = self.token();
        let body = object(key, token, None);
        self.write(key, Action::Create, token, ("POST", COLLECTION, JSON), &body)
    }

    fn patch(&mut self, key: &str) {
        let token = self.token();
        let body = json!({ "data": { "token": token.to_string() } }).to_string();
        self.write(key, Action::Patch, token, ("PATCH", &path(key), MERGE), &body);
    }

    fn update(&mut self, key: &str) {
        let Some(revision) = self.read(key) else { return };
        let token = self.token();
        let body = object(key, token, Some(revision));
        self.write(key, Action::Update(revision), token, ("PUT", &path(key), JSON), &body);
    }

    /// Creates an object and reads it through the next node. An acknowledged write must be visible on every node.
    fn create_own(&mut self) {
        let key = format!("own-{}-{}", self.number, self.written);
        if self.create(&key).is_some() {
            self.api.next_node();
            self.read(&key);
        }
        self.own.push_back(key);
    }

    fn delete_own(&mut self) {
        let Some(key) = self.own.pop_front() else { return };
        self.write(&key, Action::Delete, 0, ("DELETE", &path(&key), JSON), "");
    }

    fn write(&mut self, key: &str, action: Action, token: Token, how: (&str, &str, &str), body: &str) -> Option<u64> {
        let index = self.history.call(key, action, token);
        let (method, path, media) = how;
        let response = self.api.request(method, path, media, body).ok()?;
        if !self.settle(index, &response) {
            return None;
        }
        // A delete returns a Status, which has no revision.
        let revision = (action != Action::Delete).then(|| revision(&response)).flatten();
        self.history.acknowledge(index, token, revision);
        revision
    }

    /// Reads an object and returns its revision.
    fn read(&mut self, key: &str) -> Option<u64> {
        let index = self.history.call(key, Action::Read, 0);
        let response = self.api.request("GET", &path(key), JSON, "").ok()?;
        if response.code == 404 {
            self.history.acknowledge(index, 0, None);
            return None;
        }
        if !self.settle(index, &response) {
            return None;
        }
        let found = revision(&response);
        self.history.acknowledge(index, token(&response.json()), found);
        found
    }

    /// Returns whether the request succeeded, and records a definite rejection.
    fn settle(&mut self, index: usize, response: &HttpResponse) -> bool {
        match response.code {
            200..=299 => return true,
            // 503 and 507 mean that the write was not accepted. After 504 the outcome is unknown.
            400..=499 | 503 | 507 => self.history.denied(index, response.code),
            _ => {}
        }
        if response.code >= 500 {
            self.api.next_node();
        }
        false
    }

    fn token(&mut self) -> Token {
        self.written += 1;
        self.number << 40 | self.written
    }
}

/// Returns a register's name.
pub(super) fn register(number: u64) -> String {
    format!("register-{number}")
}

/// Returns an object's token, or 0 if it has none.
pub(super) fn token(object: &serde_json::Value) -> Token {
    object["data"]["token"].as_str().and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn revision(response: &HttpResponse) -> Option<u64> {
    response.json()["metadata"]["resourceVersion"].as_str()?.parse().ok()
}

fn path(key: &str) -> String {
    format!("{COLLECTION}/{key}")
}

fn object(key: &str, token: Token, revision: Option<u64>) -> String {
    let mut object = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": key }, "data": { "token": token.to_string() } });
    if let Some(revision) = revision {
        object["metadata"]["resourceVersion"] = revision.to_string().into();
    }
    object.to_string()
}
