//! An admission webhook on loopback that allows every request and records it.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use anyhow::{Result, ensure};
use base64::Engine;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};

use crate::json::text;

/// A running webhook server. It runs until the process exits.
#[derive(Debug)]
pub(crate) struct Webhook {
    port: u16,
    /// The certificate, as a `caBundle`.
    ca_bundle: String,
    reviews: Receiver<Value>,
}

impl Webhook {
    pub(crate) fn start() -> Result<Self> {
        let identity = rcgen::generate_simple_self_signed([Ipv4Addr::LOCALHOST.to_string()])?;
        let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
        let provider = Arc::new(tls_compat::ring_provider());
        let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let config = Arc::new(config.with_no_client_auth().with_single_cert(vec![identity.cert.der().clone()], key)?);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let port = listener.local_addr()?.port();
        let (sender, reviews) = channel();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let config = Arc::clone(&config);
                let sender = sender.clone();
                // An error only ends the connection. A lost review is reported as a difference.
                std::thread::spawn(move || serve(config, stream, &sender));
            }
        });
        Ok(Self { port, ca_bundle: base64::engine::general_purpose::STANDARD.encode(identity.cert.pem()), reviews })
    }

    /// Returns a `clientConfig`. `name` is recorded with each review, as the field `webhook`.
    pub(crate) fn client_config(&self, name: &str) -> Value {
        json!({"url": format!("https://127.0.0.1:{}/{name}", self.port), "caBundle": self.ca_bundle})
    }

    /// Returns the reviews of a user's requests since the last call. A server that retries a write may repeat a
    /// review, so only the first one for each webhook and object is kept.
    pub(crate) fn take_reviews(&self, user: &str) -> Vec<Value> {
        let mut seen = std::collections::BTreeSet::new();
        let reviews = self.reviews.try_iter().filter(|review| text(&review["userInfo"]["username"]) == user);
        let key =
            |review: &Value| json!([review["webhook"], review["operation"], review["oldObject"]["metadata"]["name"]]);
        reviews.filter(|review| seen.insert(key(review).to_string())).collect()
    }
}

fn serve(config: Arc<ServerConfig>, stream: TcpStream, reviews: &Sender<Value>) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut stream = BufReader::new(StreamOwned::new(ServerConnection::new(config)?, stream));
    loop {
        let mut line = String::new();
        let mut length = 0;
        stream.read_line(&mut line)?;
        let name = line.split(['/', '?', ' ']).nth(2).unwrap_or_default().to_owned();
        while line != "\r\n" {
            line.clear();
            ensure!(stream.read_line(&mut line)? > 0, "the connection was closed");
            if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse()?;
            }
        }
        let mut review: Value = serde_json::from_reader(stream.by_ref().take(length))?;
        let mut request = review["request"].take();
        let response = json!({"uid": request["uid"], "allowed": true});
        let body =
            json!({"apiVersion": review["apiVersion"], "kind": "AdmissionReview", "response": response}).to_string();
        request["webhook"] = name.into();
        reviews.send(request)?;
        let head = format!("HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
        stream.get_mut().write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
        stream.get_mut().flush()?;
    }
}
