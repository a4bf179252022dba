//! Messages of version 3:
//! [gnostic's OpenAPIv3.proto](https://github.com/google/gnostic/blob/main/openapiv3/OpenAPIv3.proto).

use super::Form::{self, Bool, List, Named, Scalar, Text, Texts};
use super::Message;

pub(super) static DOCUMENT: Message = Message {
    fields: &[
        ("openapi", 1, Text),
        ("info", 2, Form::Message(&[], &INFO)),
        ("paths", 4, Named(1, &[], &PATH_ITEM)),
        ("components", 5, Form::Message(&[], &COMPONENTS)),
    ],
    ..Message::NONE
};

static INFO: Message = Message { fields: &[("title", 1, Text), ("version", 6, Text)], ..Message::NONE };

static COMPONENTS: Message = Message { fields: &[("schemas", 1, Named(1, &[], &SCHEMA))], ..Message::NONE };

static PATH_ITEM: Message = Message {
    fields: &[
        ("get", 4, Form::Message(&[], &OPERATION)),
        ("put", 5, Form::Message(&[], &OPERATION)),
        ("post", 6, Form::Message(&[], &OPERATION)),
        ("delete", 7, Form::Message(&[], &OPERATION)),
        ("patch", 10, Form::Message(&[], &OPERATION)),
        ("parameters", 13, List(&[1], &PARAMETER)),
    ],
    extensions: Some(14),
    ..Message::NONE
};

static OPERATION: Message = Message {
    fields: &[
        ("tags", 1, Texts),
        ("description", 3, Text),
        ("operationId", 5, Text),
        ("parameters", 6, List(&[1], &PARAMETER)),
        ("requestBody", 7, Form::Message(&[1], &BODY)),
        ("responses", 8, Named(2, &[1], &RESPONSE)),
    ],
    extensions: Some(13),
    ..Message::NONE
};

static PARAMETER: Message = Message {
    fields: &[
        ("name", 1, Text),
        ("in", 2, Text),
        ("description", 3, Text),
        ("required", 4, Bool),
        ("schema", 10, Form::Message(&[], &SCHEMA)),
    ],
    ..Message::NONE
};

static BODY: Message = Message { fields: &[("content", 2, Named(1, &[], &MEDIA_TYPE))], ..Message::NONE };

static RESPONSE: Message =
    Message { fields: &[("description", 1, Text), ("content", 3, Named(1, &[], &MEDIA_TYPE))], ..Message::NONE };

static MEDIA_TYPE: Message = Message { fields: &[("schema", 1, Form::Message(&[], &SCHEMA))], ..Message::NONE };

static SCHEMA: Message = Message {
    fields: &[
        ("uniqueItems", 20, Bool),
        ("required", 23, Texts),
        ("type", 25, Text),
        ("allOf", 26, List(&[], &SCHEMA)),
        ("oneOf", 27, List(&[], &SCHEMA)),
        ("items", 30, Form::Message(&[1], &SCHEMA)),
        ("properties", 31, Named(1, &[], &SCHEMA)),
        ("additionalProperties", 32, Form::Message(&[1], &SCHEMA)),
        ("default", 33, Scalar),
        ("description", 34, Text),
        ("format", 35, Text),
    ],
    extensions: Some(36),
    or_reference: true,
};
