//! The four review resources of authorization.k8s.io/v1.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/authorization-resources/>.

use super::{BuiltIn, CREATE, Hooks, Kind, NameRule, columns};

const GROUP: &str = "authorization.k8s.io";

/// Checks whether a user may perform an action.
pub static SUBJECT_ACCESS_REVIEW: Kind = Kind::built_in(&BuiltIn {
    group: GROUP,
    version: "v1",
    kind: "SubjectAccessReview",
    list_kind: "",
    plural: "subjectaccessreviews",
    singular: "subjectaccessreview",
    short_names: &[],
    categories: &[],
    namespaced: false,
    verbs: CREATE,
    subresources: &[],
    type_name: "io.k8s.api.authorization.v1.SubjectAccessReview",
    storage: None,
    name_rule: NameRule::Any,
    fields: &[],
    indexes: &[],
    columns: columns::DEFAULT,
    hooks: Hooks::NONE,
});

/// Checks whether the caller may perform an action.
pub static SELF_SUBJECT_ACCESS_REVIEW: Kind = Kind::built_in(&BuiltIn {
    group: GROUP,
    version: "v1",
    kind: "SelfSubjectAccessReview",
    list_kind: "",
    plural: "selfsubjectaccessreviews",
    singular: "selfsubjectaccessreview",
    short_names: &[],
    categories: &[],
    namespaced: false,
    verbs: CREATE,
    subresources: &[],
    type_name: "io.k8s.api.authorization.v1.SelfSubjectAccessReview",
    storage: None,
    name_rule: NameRule::Any,
    fields: &[],
    indexes: &[],
    columns: columns::DEFAULT,
    hooks: Hooks::NONE,
});

/// Checks whether a user may perform an action in a namespace.
pub static LOCAL_SUBJECT_ACCESS_REVIEW: Kind = Kind::built_in(&BuiltIn {
    group: GROUP,
    version: "v1",
    kind: "LocalSubjectAccessReview",
    list_kind: "",
    plural: "localsubjectaccessreviews",
    singular: "localsubjectaccessreview",
    short_names: &[],
    categories: &[],
    namespaced: true,
    verbs: CREATE,
    subresources: &[],
    type_name: "io.k8s.api.authorization.v1.LocalSubjectAccessReview",
    storage: None,
    name_rule: NameRule::Any,
    fields: &[],
    indexes: &[],
    columns: columns::DEFAULT,
    hooks: Hooks::NONE,
});

/// Lists the caller's permissions in a namespace.
pub static SELF_SUBJECT_RULES_REVIEW: Kind = Kind::built_in(&BuiltIn {
    group: GROUP,
    version: "v1",
    kind: "SelfSubjectRulesReview",
    list_kind: "",
    plural: "selfsubjectrulesreviews",
    singular: "selfsubjectrulesreview",
    short_names: &[],
    categories: &[],
    namespaced: false,
    verbs: CREATE,
    subresources: &[],
    type_name: "io.k8s.api.authorization.v1.SelfSubjectRulesReview",
    storage: None,
    name_rule: NameRule::Any,
    fields: &[],
    indexes: &[],
    columns: columns::DEFAULT,
    hooks: Hooks::NONE,
});
