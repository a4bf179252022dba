//! The administrator's API client, for the setup, the audits and the cleanup. It blocks, and retries.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use api_json::Value;
use bytes::Bytes;
use http::{Method, Request, StatusCode, header};
use kubeconfig_client::Server;
use tokio::runtime::Handle;

use super::API_PORT;
use crate::{Error, Settings};

pub(crate) const MERGE_PATCH: &str = "application/merge-patch+json";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a request is retried. After Ctrl-C, the cleanup starts while the nodes are still booting.
const RETRY_LIMIT: Duration = Duration::from_secs(90);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The largest response, which is the list of all Services.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

pub(crate) struct Api {
    server: Server,
    runtime: Handle,
}

impl Api {
    pub(crate) fn open(settings: &Settings, runtime: Handle) -> Result<Self, Error> {
        let url = format!("https://{}", SocketAddr::new(settings.api_address, API_PORT));
        let mut config = kubeconfig_client::parse(&settings.mesh(&["kubeconfig", "--server", &url])?)?;

        // The serving certificate does not list the address at which the host reaches a node behind a router.
        config["clusters"][0]["cluster"]["tls-server-name"] = "kubernetes".into();
        let server = Server::of(&config, None)?.without_proxy().with_timeout(REQUEST_TIMEOUT);
        Ok(Self { server, runtime })
    }

    /// Returns a client that neither blocks nor retries.
    pub(crate) fn server(&self) -> Server {
        self.server.clone()
    }

    /// Returns `None` if the object does not exist.
    pub(crate) fn get(&self, path: &str) -> Result<Option<Value>, Error> {
        unless_status(StatusCode::NOT_FOUND, self.send(&Method::GET, path, None))
    }

    /// Returns the items of a collection.
    pub(crate) fn list(&self, path: &str) -> Result<Vec<Value>, Error> {
        let list = self.send(&Method::GET, path, None)?;
        Ok(list["items"].as_array().into_iter().flatten().cloned().collect())
    }

    /// Returns the existing object if there is one, because an attempt that timed out may have created it.
    pub(crate) fn create(&self, collection: &str, object: &Value) -> Result<Value, Error> {
        if let Some(created) = unless_status(StatusCode::CONFLICT, self.send(&Method::POST, collection, Some(object)))?
        {
            return Ok(created);
        }

        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        self.send(&Method::GET, &format!("{collection}/{name}"), None)
    }

    pub(crate) fn patch(&self, path: &str, patch: &Value) -> Result<Value, Error> {
        self.send(&Method::PATCH, path, Some(patch))
    }

    pub(crate) fn delete(&self, path: &str) -> Result<(), Error> {
        unless_status(StatusCode::NOT_FOUND, self.send(&Method::DELETE, path, None)).map(drop)
    }

    fn send(&self, method: &Method, path: &str, body: Option<&Value>) -> Result<Value, Error> {
        let is_transient = |error: &kubeconfig_client::Error| error.code().is_none_or(|code| code.is_server_error());
        let started = Instant::now();

        loop {
            match self.runtime.block_on(self.send_once(method, path, body)) {
                Err(Error::Api(error)) if is_transient(&error) && started.elapsed() < RETRY_LIMIT => {
                    std::thread::sleep(RETRY_INTERVAL);
                }
                result => return result,
            }
        }
    }

    async fn send_once(&self, method: &Method, path: &str, body: Option<&Value>) -> Result<Value, Error> {
        let content_type = if method == Method::PATCH { MERGE_PATCH } else { "application/json" };
        let request = Request::builder().method(method).uri(path).header(header::CONTENT_TYPE, content_type);
        let request = request.body(Bytes::from(body.map(Value::to_string).unwrap_or_default()));

        let response = self.server.request(request.map_err(io::Error::other)?).await?;
        let body = response.into_body().read(RESPONSE_BYTES_MAX).await.map_err(kubeconfig_client::Error::from)?;
        Ok(serde_json::from_slice(&body).map_err(io::Error::from)?)
    }
}

/// Turns the error with this HTTP status into `None`.
fn unless_status(code: StatusCode, result: Result<Value, Error>) -> Result<Option<Value>, Error> {
    match result {
        Err(Error::Api(error)) if error.code() == Some(code) => Ok(None),
        other => other.map(Some),
    }
}
