//! Creates the ACME account once and stores it in a Secret.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use api::kinds::secret::{SECRET, decoded};
use api::meta;
use apiserver::{Client, object};
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full, Limited};
use instant_acme::{Account, AccountCredentials, BodyWrapper, BytesResponse, HttpClient, NewAccount};
use routing::acme::DIRECTORY;
use routing::acme::settings::Settings;
use runtime::Http;
use serde_json::json;
use store::View;

use super::order::trouble;
use super::{NAMESPACE, Trouble};

/// The Secret that holds the account key and the thumbprint for challenge responses. Voters read it.
pub(crate) const ACCOUNT: &str = "mesh-acme-account";

/// Maximum size of a response from the CA, in bytes. The largest is a certificate chain.
const ANSWER_BYTES: usize = 1 << 20;

/// Adapts this node's HTTP client for `instant_acme`.
pub(super) struct Asking(pub(super) Arc<Http>);

impl HttpClient for Asking {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let http = self.0.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let body = match body.collect().await {
                Ok(body) => body.to_bytes(),
                Err(never) => match never {},
            };
            let uri = head.uri.clone();
            let answer = http.send(&uri, Request::from_parts(head, Full::new(body))).await;
            let answer = answer.map_err(|error| instant_acme::Error::Other(error.into()))?;
            Ok(BytesResponse::from(answer.map(|body| Limited::new(body, ANSWER_BYTES))))
        })
    }
}

/// Returns the stored account for the configured CA, or registers a new one.
pub(super) async fn ready(client: &Client, view: &View, settings: &Settings) -> Result<Account, Trouble> {
    let http = Http::trusting(&settings.authority).map_err(|error| Trouble::new(format!("ca.crt: {error}")))?;
    let asking = || Box::new(Asking(Arc::new(http)));
    let secret = view.get(&object::key(&SECRET, NAMESPACE, ACCOUNT)).map(|record| object::decode(record));
    let of_this = secret.as_ref().filter(|one| meta::annotation(one, DIRECTORY) == Some(&settings.directory));
    let kept = of_this.and_then(|secret| serde_json::from_slice(&decoded(secret, "account")?).ok());
    let named = |error| {
        let Trouble { words, pause } = trouble(&error);
        Trouble { words: format!("{}: {words}", settings.directory), pause }
    };
    if let Some(kept) = kept {
        return Account::builder_with_http(asking()).from_credentials(kept).await.map_err(named);
    }
    let mail = format!("mailto:{}", settings.email);
    let contact = if settings.email.is_empty() { Vec::new() } else { vec![mail.as_str()] };
    let new = NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
    let made = Account::builder_with_http(asking()).create(&new, settings.directory.clone(), None).await;
    let (account, credentials): (Account, AccountCredentials) = made.map_err(named)?;
    let credentials = serde_json::to_string(&credentials).map_err(|error| Trouble::new(error.to_string()))?;
    let data = json!({ "account": credentials, "thumbprint": account.key_thumbprint() });
    let written = match secret {
        Some(mut secret) => {
            secret["metadata"]["annotations"][DIRECTORY] = settings.directory.as_str().into();
            secret["stringData"] = data;
            client.update(&SECRET, "", &secret).await
        }
        None => {
            let metadata = json!({ "name": ACCOUNT, "annotations": { DIRECTORY: settings.directory } });
            client.create(&SECRET, NAMESPACE, &json!({ "metadata": metadata, "stringData": data })).await
        }
    };
    written.map_err(|error| Trouble::new(format!("failed to write Secret {NAMESPACE}/{ACCOUNT}: {error}")))?;
    Ok(account)
}
