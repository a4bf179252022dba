//! The types of the variables that admission expressions and device selectors can read.

use api_cel::Type;
use api_cel::types::{AUTHORIZER, Fields, QUANTITY};

/// An object type with a fixed set of fields.
#[derive(Debug)]
struct Declared {
    name: &'static str,
    field: fn(&str) -> Option<Type<'static>>,
}

impl Fields for Declared {
    fn name(&self) -> &str {
        self.name
    }

    fn field(&self, name: &str) -> Option<Type<'_>> {
        (self.field)(name)
    }
}

static REQUEST: Declared = Declared {
    name: "kubernetes.AdmissionRequest",
    field: |name| match name {
        "kind" | "requestKind" => Some(Type::Object(&KIND)),
        "resource" | "requestResource" => Some(Type::Object(&RESOURCE)),
        "subResource" | "requestSubResource" | "name" | "namespace" | "operation" => Some(Type::Text),
        "userInfo" => Some(Type::Object(&USER)),
        "dryRun" => Some(Type::Bool),
        "options" => Some(Type::Any),
        _ => None,
    },
};

static KIND: Declared = Declared {
    name: "kubernetes.GroupVersionKind",
    field: |name| matches!(name, "group" | "version" | "kind").then_some(Type::Text),
};

static RESOURCE: Declared = Declared {
    name: "kubernetes.GroupVersionResource",
    field: |name| matches!(name, "group" | "version" | "resource").then_some(Type::Text),
};

static USER: Declared = Declared {
    name: "kubernetes.UserInfo",
    field: |name| match name {
        "username" | "uid" => Some(Type::Text),
        "groups" => Some(Type::list(Type::Text)),
        "extra" => Some(Type::map(Type::Text, Type::list(Type::Text))),
        _ => None,
    },
};

static NAMESPACE: Declared = Declared {
    name: "kubernetes.Namespace",
    field: |name| match name {
        "metadata" => Some(Type::Object(&NAMESPACE_METADATA)),
        "spec" => Some(Type::Object(&NAMESPACE_SPEC)),
        "status" => Some(Type::Object(&NAMESPACE_STATUS)),
        _ => None,
    },
};

static NAMESPACE_METADATA: Declared = Declared {
    name: "kubernetes.NamespaceMetadata",
    field: |name| match name {
        "name" | "generateName" | "namespace" | "UID" | "resourceVersion" => Some(Type::Text),
        "labels" | "annotations" => Some(Type::map(Type::Text, Type::Text)),
        "creationTimestamp" | "deletionTimestamp" => Some(Type::Time),
        "deletionGracePeriodSeconds" | "generation" => Some(Type::Int),
        "finalizers" => Some(Type::list(Type::Text)),
        _ => None,
    },
};

static NAMESPACE_SPEC: Declared =
    Declared { name: "kubernetes.NamespaceSpec", field: |name| (name == "finalizers").then(|| Type::list(Type::Text)) };

static NAMESPACE_STATUS: Declared = Declared {
    name: "kubernetes.NamespaceStatus",
    field: |name| match name {
        "conditions" => Some(Type::list(Type::Object(&NAMESPACE_CONDITION))),
        "phase" => Some(Type::Text),
        _ => None,
    },
};

static NAMESPACE_CONDITION: Declared = Declared {
    name: "kubernetes.NamespaceCondition",
    field: |name| match name {
        "status" | "type" | "message" | "reason" => Some(Type::Text),
        "lastTransitionTime" => Some(Type::Time),
        _ => None,
    },
};

static DEVICE: Declared = Declared {
    name: "kubernetes.DRADevice",
    field: |name| match name {
        "driver" => Some(Type::Text),
        "attributes" => Some(Type::map(Type::Text, Type::map(Type::Text, Type::Any))),
        "capacity" => Some(Type::map(Type::Text, Type::map(Type::Text, Type::named(QUANTITY)))),
        "allowMultipleAllocations" => Some(Type::Bool),
        _ => None,
    },
};

/// Returns the variables of admission expressions. The objects are untyped, because their kind is known only at evaluation.
pub(crate) fn admission<'a>() -> Vec<(&'static str, Type<'a>)> {
    vec![
        ("object", Type::Any),
        ("oldObject", Type::Any),
        ("request", Type::Object(&REQUEST)),
        ("namespaceObject", Type::Object(&NAMESPACE)),
        ("authorizer", Type::named(AUTHORIZER)),
    ]
}

/// Returns the variables of device selectors.
pub(crate) fn device() -> Vec<(&'static str, Type<'static>)> {
    vec![("device", Type::Object(&DEVICE))]
}

/// Returns the largest size of a part of `device`, for the cost estimate.
pub(crate) fn device_size(path: &[&str]) -> Option<u64> {
    match path.strip_prefix(&["device"])? {
        [] | ["capacity", "@items", "@items"] => Some(0),
        ["allowMultipleAllocations"] => Some(1),
        // A driver name or a domain.
        ["driver"] | ["attributes" | "capacity", "@keys"] => Some(63),
        // The number of domains or of entries, and the length of a name.
        ["attributes" | "capacity"] | ["attributes" | "capacity", "@items"] | [_, "@items", "@keys"] => Some(32),
        ["attributes", "@items", _] => Some(64),
        _ => None,
    }
}
