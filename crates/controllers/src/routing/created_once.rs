//! Creates an object of Mesh's only once, so that a user can delete it and take its name.

use api::kinds::namespace::NAMESPACE;
use api_json::json;

use crate::resource_ext::ResourceExt;
use crate::{Action, Patch, Preconditions, Target, View};

/// The namespace whose annotations record what has been created.
pub(super) const RECORDED_IN: &str = "kube-system";

/// The annotation which says that an object has been created. Removing it brings the object back.
pub(super) struct Marker<'a> {
    pub(super) annotation: &'static str,
    pub(super) value: &'a str,
}

impl Marker<'_> {
    pub(super) fn is_set(&self, view: &dyn View) -> bool {
        let namespace = view.namespaces().get("", RECORDED_IN);
        namespace.is_some_and(|namespace| namespace.annotation(self.annotation) == Some(self.value))
    }

    /// Returns the write that sets the annotation, after `create` if the object does not exist yet.
    pub(super) fn set_after(&self, view: &dyn View, create: Option<Action>) -> Option<Action> {
        let namespace = view.namespaces().get("", RECORDED_IN)?;
        let mark = Action::Patch {
            target: Target::of(&NAMESPACE, namespace.as_value()),
            part: "",
            patch: Patch::Merge(json!({ "metadata": { "annotations": { (self.annotation): self.value } } })),
            only: Preconditions::uid(namespace.as_value()),
        };

        Some(match create {
            Some(create) => create.then(mark),
            None => mark,
        })
    }
}
