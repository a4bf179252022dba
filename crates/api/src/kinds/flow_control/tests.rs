//! Tests that the default objects are valid and that mandatory ones cannot be changed.

use super::*;

fn error_fields(kind: &Kind, mut object: Value) -> Vec<String> {
    (kind.hooks().default)(&mut object);
    let mut errors = Errors::new();
    (kind.hooks().validate)(&object, &mut errors);
    errors.0.iter().map(|error| error.field.clone()).collect()
}

#[test]
fn default_objects_are_valid() {
    for schema in defaults::schemas() {
        assert!(error_fields(&FLOW_SCHEMA, schema.clone()).is_empty(), "{schema}");
        assert!(defaults::level(level(&schema)).is_some(), "{schema}");
    }
    for level in defaults::levels() {
        assert!(error_fields(&PRIORITY_LEVEL_CONFIGURATION, level.clone()).is_empty(), "{level}");
    }
}

#[test]
fn catch_all_is_immutable() {
    let mut schema = defaults::schema(defaults::CATCH_ALL).expect("there");
    schema["spec"]["matchingPrecedence"] = 9999.into();
    assert_eq!(error_fields(&FLOW_SCHEMA, schema), ["spec"]);

    let mut level = defaults::level("system").expect("there");
    level["spec"]["limited"]["limitResponse"]["queuing"]["handSize"] = 65.into();
    assert_eq!(error_fields(&PRIORITY_LEVEL_CONFIGURATION, level), ["spec.limited.limitResponse.queuing.handSize"]);
}
