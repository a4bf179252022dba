//! Decides whether the built-in ingress can replace the source's controller. If not, the controller moves.

use api::meta;
use api_json::Value;
use api_views::IngressClass;
use ingress_core::classes::ADOPTED;
use ingress_core::gateway;
use ingress_core::ingress::MIDDLEWARE_GROUPS;

use crate::inventory::Inventory;
use crate::object::{ObjectId, group, images, template};

/// Parts of the arguments with which a controller does more than its Ingresses say, such as authenticate every request.
const GLOBAL_ARGUMENTS: &[&str] = &[
    "--certificatesresolvers",
    "--configfile",
    "--default-ssl-certificate",
    "--experimental.plugins",
    "--providers.file",
    "-services-configmap",
    ".http.middlewares",
    ".http.redirections",
];

/// The settings in ingress-nginx's ConfigMap that can protect every Ingress.
const GLOBAL_SETTINGS: &[&str] = &[
    "block-cidrs",
    "denylist-source-range",
    "enable-modsecurity",
    "global-auth-url",
    "http-snippet",
    "location-snippet",
    "server-snippet",
    "whitelist-source-range",
];

/// Why the built-in ingress cannot replace a controller.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("the source has several ingress controllers")]
    SeveralControllers,
    #[error("its class or controller has a custom name")]
    CustomName,
    #[error("its argument {0} can affect every Ingress")]
    GlobalArgument(String),
    #[error("only Traefik serves {0}")]
    NeededBy(ObjectId),
}

/// Returns the IngressClasses of Traefik and ingress-nginx.
pub(super) fn classes<'a>(source: &Inventory<'a>) -> Vec<&'a Value> {
    let mut classes = source.list("IngressClass");
    classes.retain(|class| ADOPTED.iter().any(|(name, _)| IngressClass::of(class).spec().controller().contains(name)));
    classes
}

/// Returns the workloads of a class's controller if Mesh can replace them.
pub(super) fn replaceable<'a>(source: &Inventory<'a>, class: &Value) -> Result<Vec<&'a Value>, Obstacle> {
    let name = meta::name(class);
    if !ADOPTED.contains(&(name, IngressClass::of(class).spec().controller())) {
        return Err(Obstacle::CustomName);
    }

    // With several controllers, one is usually internal. Mesh would serve both at the same addresses.
    let workloads = if name == "traefik" { traefik(source) } else { with_image(source, "ingress-nginx/controller") };
    if workloads.len() > 1 || classes(source).len() > 1 {
        return Err(Obstacle::SeveralControllers);
    }

    if let Some(argument) = workloads.iter().find_map(|workload| global_argument(source, workload)) {
        // Its value can be a secret.
        let flag = argument.split('=').next().unwrap_or_default();
        return Err(Obstacle::GlobalArgument(flag.to_owned()));
    }

    if name == "traefik"
        && let Some((id, _)) = source.iter().find(|(_, object)| needs_traefik(object))
    {
        return Err(Obstacle::NeededBy(id.clone()));
    }

    Ok(workloads)
}

/// Returns the workloads that Traefik's chart installed.
pub(super) fn traefik<'a>(source: &Inventory<'a>) -> Vec<&'a Value> {
    let mut workloads = with_image(source, "traefik");
    workloads.retain(|workload| meta::label(workload, "app.kubernetes.io/name") == Some("traefik"));
    workloads
}

/// Returns whether only the real Traefik honours an object.
pub(super) fn needs_traefik(object: &Value) -> bool {
    let kind = meta::kind(object);
    if group(object) == gateway::GROUP {
        return kind == "Gateway" && object["spec"]["gatewayClassName"] == "traefik";
    }

    MIDDLEWARE_GROUPS.contains(&group(object)) && (kind.starts_with("IngressRoute") || kind == "TLSStore")
}

fn with_image<'a>(source: &Inventory<'a>, ending: &str) -> Vec<&'a Value> {
    let mut workloads = source.workloads.clone();
    workloads.retain(|workload| images(workload).any(|image| image.ends_with(ending)));
    workloads
}

/// Returns an argument that is a global setting, or names a ConfigMap with one.
fn global_argument<'a>(source: &Inventory<'_>, workload: &'a Value) -> Option<&'a str> {
    let containers = template(workload).into_iter().flat_map(|template| template.spec().containers());
    let mut arguments = containers.flat_map(|container| container.args()).filter_map(Value::as_str);

    arguments.find(|argument| {
        let argument = argument.to_lowercase();
        let Some(reference) = argument.strip_prefix("--configmap=") else {
            return GLOBAL_ARGUMENTS.iter().any(|part| argument.contains(part));
        };

        let name = reference.rsplit('/').next().unwrap_or_default();
        let settings = source.named("ConfigMap", meta::namespace(workload), name);
        settings.is_some_and(|settings| GLOBAL_SETTINGS.iter().any(|key| !settings["data"][*key].is_null()))
    })
}
