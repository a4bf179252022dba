//! A conversion webhook on the loopback address, for a kind whose field `size` in v1 is `width` in v2.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};

/// A server that runs until the test ends.
pub(super) struct ConversionWebhook {
    /// The `clientConfig` for a CRD.
    pub(super) client_config: Value,
    /// The webhook fails to convert objects of at least this size.
    first_rejected: Arc<AtomicU64>,
}

impl ConversionWebhook {
    pub(super) fn start() -> Result<Self> {
        let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
        let config = ServerConfig::builder_with_provider(Arc::new(tls_compat::ring_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![identity.cert.der().clone()], key.into())?;
        let config = Arc::new(config);

        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let url = format!("https://{}/", listener.local_addr()?);
        let client_config = json!({ "url": url, "caBundle": STANDARD.encode(identity.cert.pem()) });
        let webhook = Self { client_config, first_rejected: Arc::new(AtomicU64::new(u64::MAX)) };

        let first_rejected = Arc::clone(&webhook.first_rejected);
        thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let config = Arc::clone(&config);
                let first_rejected = first_rejected.load(SeqCst);
                // A connection fails if its node is killed.
                thread::spawn(move || drop(serve(socket, config, first_rejected)));
            }
        });
        Ok(webhook)
    }

    pub(super) fn reject_from(&self, size: u64) {
        self.first_rejected.store(size, SeqCst);
    }

    pub(super) fn accept_all(&self) {
        self.reject_from(u64::MAX);
    }
}

/// Handles one request, and closes the connection.
fn serve(socket: TcpStream, config: Arc<ServerConfig>, first_rejected: u64) -> Result<()> {
    let mut stream = BufReader::new(StreamOwned::new(ServerConnection::new(config)?, socket));
    let mut length = 0;
    for line in stream.by_ref().lines() {
        match line?.to_lowercase().split_once(' ') {
            Some(("content-length:", value)) => length = value.parse()?,
            Some(_) => {}
            None => break,
        }
    }

    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    let mut review: Value = serde_json::from_slice(&body)?;
    review["response"] = convert(&review["request"], first_rejected)?;

    let body = review.to_string();
    write!(stream.get_mut(), "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len())?;
    Ok(stream.get_mut().flush()?)
}

fn convert(request: &Value, first_rejected: u64) -> Result<Value> {
    let version = &request["desiredAPIVersion"];
    let (from, to) = if version == "example.com/v2" { ("size", "width") } else { ("width", "size") };

    let mut objects = request["objects"].as_array().context("no objects")?.clone();
    for object in &mut objects {
        let size = object.as_object_mut().and_then(|fields| fields.remove(from)?.as_u64()).context("no size")?;
        if size >= first_rejected {
            let result = json!({ "status": "Failure", "message": format!("the test rejects the size {size}") });
            return Ok(json!({ "uid": request["uid"], "result": result }));
        }

        object["apiVersion"] = version.clone();
        object[to] = size.into();
    }
    Ok(json!({ "uid": request["uid"], "result": { "status": "Success" }, "convertedObjects": objects }))
}
