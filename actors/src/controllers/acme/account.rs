//! Creates the ACME account once and stores it in a Secret.

use api::kinds::secret::{SECRET, decoded};
use api::meta;
use api_json::json;
use apiserver::{Client, object};
use http_client::{Route, Trust};
use ingress_routes::acme::DIRECTORY;
use ingress_routes::acme::settings::Settings;
use instant_acme::{Account, AccountCredentials, NewAccount};
use store::View;

use super::order::from_acme_error;
use super::transport::AcmeHttpClient;
use super::{IssueError, NAMESPACE};

/// The Secret that holds the account key and the thumbprint for challenge responses. Voters read it.
pub(crate) const ACCOUNT: &str = "mesh-acme-account";

/// Returns the stored account for the configured CA, or registers a new one.
pub(super) async fn load_or_register(client: &Client, view: &View, settings: &Settings) -> Result<Account, IssueError> {
    let trust = Trust::system_and(settings.authority.as_bytes());
    let trust = trust.map_err(|error| IssueError::new(format!("ca.crt: {error}")))?;
    let http_client = || Box::new(AcmeHttpClient(http_client::Client::new(trust, Route::EnvironmentWithAllProxy)));

    let secret = view.get(&object::key(&SECRET, NAMESPACE, ACCOUNT)).map(|record| object::decode(record));
    let of_this = secret.as_ref().filter(|one| meta::annotation(one, DIRECTORY) == Some(&settings.directory));
    let stored = of_this.and_then(|secret| serde_json::from_slice(&decoded(secret, "account")?).ok());
    let named = |error| {
        let error = from_acme_error(&error);
        IssueError { message: format!("{}: {error}", settings.directory), ..error }
    };
    if let Some(stored) = stored {
        return Account::builder_with_http(http_client()).from_credentials(stored).await.map_err(named);
    }
    let mail = format!("mailto:{}", settings.email);
    let contact = if settings.email.is_empty() { Vec::new() } else { vec![mail.as_str()] };
    let new = NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
    let made = Account::builder_with_http(http_client()).create(&new, settings.directory.clone(), None).await;
    let (account, credentials): (Account, AccountCredentials) = made.map_err(named)?;
    let credentials = serde_json::to_string(&credentials).map_err(|error| IssueError::new(error.to_string()))?;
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
    written.map_err(|error| IssueError::new(format!("failed to write Secret {NAMESPACE}/{ACCOUNT}: {error}")))?;
    Ok(account)
}
