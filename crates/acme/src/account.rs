//! Creates the ACME account once and stores it in a Secret.

use api::kinds::secret::{SECRET, decoded};
use api::meta;
use api_json::json;
use api_views::Secret;
use apiserver::{Client, object};
use http_client::{Route, Trust};
use ingress_core::acme::DIRECTORY;
use ingress_core::acme::settings::Settings;
use instant_acme::{Account, AccountCredentials, NewAccount};
use store::View;

use super::order::from_acme_error;
use super::transport::AcmeHttpClient;
use super::{IssueError, NAMESPACE};

/// The Secret that holds the account key and the thumbprint for challenge responses. Voters read it.
pub const ACCOUNT: &str = "mesh-acme-account";

/// Returns the stored account for the configured CA, or registers a new one.
pub(crate) async fn load_or_register(client: &Client, view: &View, settings: &Settings) -> Result<Account, IssueError> {
    let trust = Trust::system_and(settings.authority.as_bytes());
    let trust = trust.map_err(|error| IssueError::new(format!("ca.crt: {error}")))?;
    let transport = AcmeHttpClient(http_client::Client::new(trust, Route::EnvironmentWithAllProxy));
    let builder = Account::builder_with_http(Box::new(transport));
    let with_directory = |error| {
        let error = from_acme_error(&error);
        IssueError { message: format!("{}: {error}", settings.directory), ..error }
    };

    let secret = view.get(&object::key(&SECRET, NAMESPACE, ACCOUNT)).map(|record| Secret::from(object::decode(record)));
    if let Some(credentials) = secret.as_ref().and_then(|secret| stored_credentials(secret, &settings.directory)) {
        return builder.from_credentials(credentials).await.map_err(with_directory);
    }

    let mail = format!("mailto:{}", settings.email);
    let contact = if settings.email.is_empty() { Vec::new() } else { vec![mail.as_str()] };
    let request = NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
    let (account, credentials) =
        builder.create(&request, settings.directory.clone(), None).await.map_err(with_directory)?;

    let credentials = serde_json::to_string(&credentials).map_err(|error| IssueError::new(error.to_string()))?;
    let data = json!({ "account": credentials, "thumbprint": account.key_thumbprint() });
    let written = match secret {
        Some(mut secret) => {
            secret.metadata_mut().as_value_mut()["annotations"][DIRECTORY] = settings.directory.as_str().into();
            secret.set_string_data(data);
            client.update(&SECRET, "", secret.as_value()).await
        }
        None => {
            let metadata = json!({ "name": ACCOUNT, "annotations": { DIRECTORY: settings.directory } });
            client.create(&SECRET, NAMESPACE, &json!({ "metadata": metadata, "stringData": data })).await
        }
    };

    written.map_err(|error| IssueError::new(format!("failed to write Secret {NAMESPACE}/{ACCOUNT}: {error}")))?;
    Ok(account)
}

/// Returns the credentials in the account's Secret, unless they belong to another CA.
fn stored_credentials(secret: &Secret, directory: &str) -> Option<AccountCredentials> {
    if meta::annotation(secret.as_value(), DIRECTORY) != Some(directory) {
        return None;
    }
    serde_json::from_slice(&decoded(secret.as_value(), "account")?).ok()
}
