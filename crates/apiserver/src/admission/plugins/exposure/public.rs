//! Keeps new LoadBalancer and NodePort Services off the public addresses of a cluster with several sites.

use std::borrow::Cow;

use api::field::{Errors, Path};
use api::kinds::service::SERVICE;
use api::meta;
use api_json::Value;
use api_views::Service;
use auth::exposure::{PUBLIC, how_to_publish};
use membership_core::reachability::Layout;
use store::View;

use super::Context;
use crate::request::decode;
use crate::status::ApiError;

/// Validates the label [`PUBLIC`], or sets it to `false` if the Service needs one.
pub(super) fn set_default(cx: &Context<'_>, old: Option<&Value>, new: &mut Cow<'_, Value>) -> Result<(), ApiError> {
    let previous = old.and_then(|old| meta::label(old, PUBLIC));
    if let Some(value) = meta::label(new, PUBLIC) {
        return if previous == Some(value) { Ok(()) } else { validate(new, value) };
    }
    if !is_on_nodes(new) {
        return Ok(());
    }

    // Replacing a manifest drops the label, which must not publish the Service.
    let is_new = !old.is_some_and(is_on_nodes);
    if previous.is_some() || (is_new && has_several_sites(cx.view)) {
        new.to_mut()["metadata"]["labels"][PUBLIC] = "false".into();
        cx.request.warnings.add([how_to_publish(new)]);
    }
    Ok(())
}

fn validate(service: &Value, value: &str) -> Result<(), ApiError> {
    const VALUES: &[&str] = &["false", "true"];

    let mut errors = Errors::new();
    if !VALUES.contains(&value) {
        errors.not_supported(&Path::new("metadata").child("labels").key(PUBLIC), value, VALUES);
    }
    decode::reject_if_invalid(&SERVICE, meta::name(service), &errors)
}

/// Returns whether the Service is exposed on the addresses of nodes.
fn is_on_nodes(service: &Value) -> bool {
    matches!(Service::of(service).spec().type_(), "LoadBalancer" | "NodePort")
}

fn has_several_sites(view: &View) -> bool {
    let members = membership_core::member::members(view);
    // A NAT is known when a member joins, which is before its site has been measured.
    if Layout::of(members.iter()) != Layout::Flat {
        return true;
    }

    // Zones within one private network need no label.
    let has_public_address = members.iter().any(|member| !member.public_addresses().is_empty());
    has_public_address && members.windows(2).any(|pair| pair[0].site() != pair[1].site())
}
