//! Decides what the audit log records about each admin request.
//!
//! The matches have no wildcard arm, so a new request does not compile until it is listed here. Only the fields named
//! here are recorded, because requests, responses and errors can all contain secrets.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use admin_protocol::{IssuedAction, KeyRequest, Request};
use api_json::Value;
use apiserver::AuditAction;
use net_cluster::{Token, TokenId};
use volume_core::Action;
use volume_manager::requests::Selector;

use kubectl_mesh::command::revoke::certificates;

/// Describes a request to the node `here`. `response` is null unless the request has succeeded. Returns `None` only if
/// the request changes nothing, and returns neither credentials nor data.
pub(super) fn describe(request: &Request, response: &Value, here: &str) -> Option<AuditAction> {
    let text = response.as_str().unwrap_or_default();

    Some(match request {
        Request::CreateToken { ttl_seconds, once } | Request::CreateWorkerToken { ttl_seconds, once } => {
            AuditAction::new("create", "jointokens", token_id(text))
                .with("ttl", format_args!("{ttl_seconds}s"))
                .with("once", once)
                .with("worker", matches!(request, Request::CreateWorkerToken { .. }))
        }
        Request::RevokeToken { id } => AuditAction::new("revoke", "jointokens", token_id(id)),

        Request::Kubeconfig { .. } => kubeconfig("", text),
        Request::KubeconfigFor { user, .. } => kubeconfig(user.as_deref().unwrap_or_default(), text),
        Request::RevokeUser { user, issued } => revocation(user, *issued),
        Request::RevokeCertificate { certificate, issued } => revocation("", *issued).with_certificate(certificate),
        Request::Ui { ttl_seconds, .. } => {
            AuditAction::new("create", "dashboardtokens", "").with("ttl", format_args!("{ttl_seconds}s"))
        }
        Request::BeginRotation => AuditAction::new("begin", "rotations", ""),
        Request::RotateNow => AuditAction::new("replace", "rotations", ""),
        Request::FinishRotation { force } => AuditAction::new("finish", "rotations", "").with("force", force),

        Request::Remove { node, force } => AuditAction::new("remove", "members", node).with("force", force),
        Request::Leave => AuditAction::new("leave", "members", here),
        Request::LeaveDeletingVolumes => AuditAction::new("leave", "members", here).with("delete-volume-data", true),
        Request::Evacuate { .. } => AuditAction::new("evacuate", "members", here),
        Request::Drain { .. } => AuditAction::new("drain", "members", here),
        Request::DrainMember { node, .. } => AuditAction::new("drain", "members", node),
        Request::Uncordon { node } => AuditAction::new("uncordon", "members", node),
        Request::Down => AuditAction::new("stop", "members", here),
        Request::MoveLeader { node } => AuditAction::new("elect", "members", node.as_deref().unwrap_or_default()),

        Request::Backup => AuditAction::new("export", "backups", ""),
        Request::Snapshot => AuditAction::new("create", "raftsnapshots", ""),
        Request::Volumes(selector, action) => volume_action(selector, action)?,
        Request::UnfenceVolume { namespace, name } => {
            AuditAction::new("unfence", "volumes", name).in_namespace(namespace)
        }
        Request::AdoptBackups => AuditAction::new("adopt", "backups", ""),
        Request::AdoptData(adoption) => volumes("adopt", adoption.into.as_ref().unwrap_or(&Selector::All))
            .with("from", format_args!("{}:{}", adoption.node, adoption.path)),
        Request::AdoptReportedData(adoption) => volumes("adopt", adoption.into.as_ref().unwrap_or(&Selector::All))
            .with("from", format_args!("{}:{}", adoption.node, adoption.path_digest)),

        Request::RecoveryKey => AuditAction::new("get", "recoverykeys", ""),
        Request::BackupKey(KeyRequest::Get(generation)) => AuditAction::new("get", "recoverykeys", generation),
        Request::BackupKey(KeyRequest::New) => AuditAction::new("create", "recoverykeys", generation(response)),
        Request::BackupKey(KeyRequest::Import(_)) => AuditAction::new("import", "recoverykeys", generation(response)),

        Request::ImportImages { path } => AuditAction::new("import", "nodeimages", "").with("from", path.display()),
        Request::RemoveImage { reference } => AuditAction::new("delete", "nodeimages", reference),
        Request::AddPodRange { range, .. } => AuditAction::new("create", "podranges", range),

        Request::BackupKey(KeyRequest::List)
        | Request::CertificateNames
        | Request::Check
        | Request::NodeInfo
        | Request::Inspect { .. }
        | Request::ListImages
        | Request::ListTokens
        | Request::ListVolumes
        | Request::Members
        | Request::Ping { .. }
        | Request::PodRanges
        | Request::ProbeApi { .. }
        | Request::ProbePaths
        | Request::Problems
        | Request::Actors
        | Request::Applications
        | Request::Rotation
        | Request::Status { .. } => return None,
    })
}

/// Returns the public part of the token at the end of `text`. A user may also paste a whole token in place of its ID.
fn token_id(text: &str) -> String {
    let word = text.split_whitespace().next_back().unwrap_or_default();
    let id = word.parse::<Token>().map(|token| token.id).or_else(|_| word.parse::<TokenId>());
    id.map(|id| id.to_string()).unwrap_or_default()
}

fn revocation(user: &str, issued: Option<IssuedAction>) -> AuditAction {
    AuditAction::new("revoke", "kubeconfigs", user).with("issued", issued == Some(IssuedAction::Revoke))
}

fn generation(response: &Value) -> String {
    response.as_u64().map(|generation| generation.to_string()).unwrap_or_default()
}

fn kubeconfig(user: &str, issued: &str) -> AuditAction {
    let certificate = certificates(issued).pop().unwrap_or_default();
    AuditAction::new("create", "kubeconfigs", user).with_certificate(&certificate)
}

fn volume_action(selector: &Selector, action: &Action) -> Option<AuditAction> {
    Some(match action {
        Action::List => return None,
        Action::BackUp => volumes("backup", selector),
        Action::Verify => volumes("verify", selector),
        Action::Move { to, .. } => volumes("move", selector).with("to", to.as_deref().unwrap_or_default()),
        Action::Restore(options) => volumes("restore", selector)
            .with("backup", &options.backup)
            .with("from", options.from.as_deref().unwrap_or_default()),
        Action::Failover { force } => volumes("failover", selector).with("force", force),
        Action::Cancel => volumes("cancel", selector),
        Action::Accept => volumes("accept", selector),
        Action::AcceptOnly(acceptance) => volumes("accept", selector).with("command", acceptance.command()),
    })
}

fn volumes(verb: &'static str, selector: &Selector) -> AuditAction {
    match selector {
        Selector::All => AuditAction::new(verb, "volumes", ""),
        Selector::Cluster => AuditAction::new(verb, "clusters", ""),
        Selector::Node(node) => AuditAction::new(verb, "volumes", "").with("of-node", node),
        Selector::Claim(namespace, claim) => AuditAction::new(verb, "volumes", claim).in_namespace(namespace),
        Selector::Names(names) => AuditAction::new(verb, "volumes", names.join(",")),
    }
}

#[cfg(test)]
mod tests {
    use net_cluster::KeyFingerprint;

    use super::*;

    #[test]
    fn records_ids_but_no_secrets() {
        let token = Token::create(&KeyFingerprint([1; 32]), &mut rand::rng());
        let text = token.to_string();
        let id = token.id.to_string();
        let secret = text.rsplit('.').next().unwrap();
        let response = Value::from(format!("mesh join 192.0.2.1:7443 --token {text}"));

        for (request, expected) in [
            (Request::CreateToken { ttl_seconds: 1, once: true }, id.as_str()),
            (Request::RevokeToken { id: text.clone() }, &id),
            (Request::RevokeToken { id: secret.to_owned() }, "jointokens"),
            (Request::BackupKey(KeyRequest::Import(text.clone())), "recoverykeys"),
            (Request::RecoveryKey, "recoverykeys"),
            (Request::Kubeconfig { server: Some(text.clone()) }, "kubeconfigs"),
            (Request::Ui { server: None, ttl_seconds: 1 }, "dashboardtokens"),
        ] {
            let event = String::from_utf8(describe(&request, &response, "n1").unwrap().encode()).unwrap();
            assert!(event.contains(expected) && !event.contains(secret), "{event}");
        }
    }
}
