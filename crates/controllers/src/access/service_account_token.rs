//! Populates Secrets of type `kubernetes.io/service-account-token`, and deletes them with their ServiceAccount.
//! Spec: <https://kubernetes.io/docs/concepts/configuration/secret/#serviceaccount-token-secrets>.
//!
//! Upstream's cleanup of auto-generated legacy tokens that are unused for a year is not implemented.

use api::kinds::secret::{ACCOUNT_NAME, ACCOUNT_UID, SECRET, TOKEN, decoded};
use api::kinds::service_account::SERVICE_ACCOUNT;
use api_json::{Value, json};
use api_views::{ObjectReference, Secret, ServiceAccount};
use jiff::Timestamp;

use crate::resource_ext::ResourceExt;
use crate::{Action, Change, Controller, Key, Kinds, Plan, Preconditions, Propagation, Target, View, Watch, change};

/// The ServiceAccount token controller.
pub const CONTROLLER: Controller = Controller {
    name: "service-account-token",
    account: "service-account-token-controller",
    watches: &[
        Watch { kinds: Kinds::One(&SECRET), keys: of_secret },
        Watch { kinds: Kinds::One(&SERVICE_ACCOUNT), keys: of_account },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

fn is_token(secret: &Secret) -> bool {
    secret.type_() == TOKEN
}

/// The key includes the account's name and UID, which are otherwise unknown once the Secret is deleted.
fn key_of(secret: &Secret) -> Key {
    let [account, uid] = [ACCOUNT_NAME, ACCOUNT_UID].map(|name| secret.annotation(name).unwrap_or_default());
    Key::new(secret.namespace(), format!("{}/{account}/{uid}", secret.name()))
}

fn of_secret(change: &dyn Change, keys: &mut Vec<Key>) {
    let Some(secret) = change.after_as::<Secret>().or_else(|| change.before_as()) else { return };
    if is_token(&secret) {
        keys.push(key_of(&secret));
    }
}

/// Enqueues the tokens of a deleted account.
fn of_account(change: &dyn Change, keys: &mut Vec<Key>) {
    let is_its_token = |secret: &Secret| is_token(secret) && secret.annotation(ACCOUNT_NAME) == Some(change.name());
    if change.removed() {
        keys.extend(change.list::<Secret>().into_iter().filter(is_its_token).map(|secret| key_of(&secret)));
    }
}

fn reconcile(view: &dyn View, key: &Key, _: Timestamp) -> Plan {
    let parts: Vec<&str> = key.name.splitn(3, '/').collect();
    let [name, account, uid] = parts[..] else { return Plan::default() };

    let action = match view.secrets().get(&key.namespace, name) {
        None => find_account(view, &key.namespace, account, uid).and_then(|account| remove_reference(&account, name)),
        Some(secret) if !is_token(&secret) || secret.is_being_deleted() => None,
        Some(secret) => match owner(view, &secret) {
            None => Some(Action::Delete {
                target: Target::of(&SECRET, secret.as_value()),
                only: Preconditions::uid(secret.as_value()),
                propagation: Some(Propagation::Background),
            }),
            Some(account) => fill(&secret, &account, &view.cluster().root_ca_pem),
        },
    };
    Plan { actions: action.into_iter().collect(), wake_at: None }
}

fn owner(view: &dyn View, secret: &Secret) -> Option<ServiceAccount> {
    let annotation = |name| secret.annotation(name).unwrap_or_default();
    find_account(view, secret.namespace(), annotation(ACCOUNT_NAME), annotation(ACCOUNT_UID))
}

/// Returns a token's account. An account with the same name but another UID does not match.
fn find_account(view: &dyn View, namespace: &str, name: &str, uid: &str) -> Option<ServiceAccount> {
    view.service_accounts().get(namespace, name).filter(|account| uid.is_empty() || uid == account.uid())
}

/// Removes a deleted token from the account's `secrets`.
fn remove_reference(account: &ServiceAccount, secret: &str) -> Option<Action> {
    let listed = account.secrets();
    let others: Vec<ObjectReference> = listed.iter().filter(|reference| reference.name() != secret).cloned().collect();
    if others.len() == listed.len() {
        return None;
    }

    let mut object = account.to_value();
    object["secrets"] = if others.is_empty() { Value::Null } else { others.into() };
    Some(Action::Update { kind: SERVICE_ACCOUNT.clone(), part: "", object })
}

/// Adds the missing data. Skips immutable Secrets, and waits while the CA is unknown just after startup.
fn fill(secret: &Secret, account: &ServiceAccount, ca: &str) -> Option<Action> {
    if ca.is_empty() || secret.immutable() {
        return None;
    }

    let lacks = |key| decoded(secret.as_value(), key).is_none_or(|bytes| bytes.is_empty());
    let has_ca = decoded(secret.as_value(), "ca.crt").as_deref() == Some(ca.as_bytes());
    if has_ca && !lacks("token") && !lacks("namespace") {
        return None;
    }

    let mut object = secret.to_value();
    object["stringData"] = json!({ "ca.crt": ca });
    if lacks("namespace") {
        object["stringData"]["namespace"] = secret.namespace().into();
    }
    object["metadata"]["annotations"][ACCOUNT_UID] = account.uid().into();

    // A reconciler has no signing key, so the runner adds the token.
    if lacks("token") {
        return Some(Action::SignToken(object));
    }
    Some(Action::Update { kind: SECRET.clone(), part: "", object })
}

#[cfg(test)]
mod tests {
    use api::meta;

    use super::*;
    use crate::world::World;

    fn token(data: Value) -> Value {
        json!({ "type": TOKEN, "metadata": { "annotations": { ACCOUNT_NAME: "robot" } }, "data": data })
    }

    fn world(secret: Value) -> World {
        World::default().with(&SERVICE_ACCOUNT, "d", "robot", json!({})).with(&SECRET, "d", "t", secret)
    }

    fn check(world: &World, expect: &[&str]) {
        assert_eq!(world.planned(&CONTROLLER, &Key::new("d", "t/robot/")), expect);
    }

    #[test]
    fn populates_missing_token_data() {
        check(&world(token(json!({}))), &["sign d/t"]);
        // "PEM", "d" and "x" in base64.
        let whole = json!({ "ca.crt": "UEVN", "namespace": "ZA==", "token": "eA==" });
        check(&world(token(whole.clone())), &[]);
        let mut old = whole;
        old["ca.crt"] = "eA==".into();
        check(&world(token(old)), &["update secrets d/t"]);
        let mut fixed = token(json!({}));
        fixed["immutable"] = true.into();
        check(&world(fixed), &[]);
        check(&world(json!({ "type": "Opaque" })), &[]);
        let plan = world(token(json!({}))).plan(&CONTROLLER, &Key::new("d", "t/robot/"));
        let [Action::SignToken(secret)] = plan.actions.as_slice() else { panic!("{plan:?}") };
        assert_eq!(secret["stringData"], json!({ "ca.crt": "PEM", "namespace": "d" }));
        assert_eq!(meta::annotation(secret, ACCOUNT_UID), Some("u-robot"));
    }

    #[test]
    fn deletes_token_with_account() {
        let world = world(token(json!({})));
        let mut of_former = token(json!({}));
        of_former["metadata"]["annotations"][ACCOUNT_UID] = "former".into();
        check(&World::default().with(&SECRET, "d", "t", token(json!({}))), &["delete secrets d/t Background"]);
        check(&world.with(&SECRET, "d", "t", of_former), &["delete secrets d/t Background"]);
    }

    #[test]
    fn removes_deleted_token_from_account() {
        let lists = |names: &[&str]| {
            let all: Vec<Value> = names.iter().map(|name| json!({ "name": name })).collect();
            World::default().with(&SERVICE_ACCOUNT, "d", "robot", json!({ "secrets": all }))
        };
        check(&lists(&["t", "other"]), &["update serviceaccounts d/robot"]);
        check(&lists(&["other"]), &[]);

        let of_former_account = Key::new("d", "t/robot/former");
        assert_eq!(lists(&["t"]).planned(&CONTROLLER, &of_former_account), [""; 0]);
    }

    #[test]
    fn only_tokens_and_deleted_accounts_enqueue() {
        let world = world(token(json!({})));
        let woken = |kind, name: &str, old, new| world.enqueued(&CONTROLLER, kind, "d", name, old, new);
        let key = [Key::new("d", "t/robot/")];
        assert_eq!(woken(&SECRET, "t", None, Some(token(json!({})))), key);
        assert_eq!(woken(&SECRET, "t", Some(token(json!({}))), None), key);
        assert_eq!(woken(&SECRET, "t", None, Some(json!({ "type": "Opaque" }))), []);
        assert_eq!(woken(&SERVICE_ACCOUNT, "robot", Some(json!({})), None), key);
        assert_eq!(woken(&SERVICE_ACCOUNT, "other", Some(json!({})), None), []);
        assert_eq!(woken(&SERVICE_ACCOUNT, "robot", None, Some(json!({}))), []);
    }
}
