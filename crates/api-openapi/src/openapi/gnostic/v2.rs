//! Messages of version 2:
//! [gnostic's OpenAPIv2.proto](https://github.com/google/gnostic/blob/main/openapiv2/OpenAPIv2.proto).

use super::Form::{self, Any, Bool, Named, Parameters, Text, TextWithin, Texts};
use super::Message;

pub(super) static DOCUMENT: Message = Message {
    fields: &[
        ("swagger", 1, Text),
        ("info", 2, Form::Message(&[], &INFO)),
        ("paths", 8, Named(2, &[], &PATH_ITEM)),
        ("definitions", 9, Named(1, &[], &SCHEMA)),
    ],
    ..Message::NONE
};

static INFO: Message = Message { fields: &[("title", 1, Text), ("version", 2, Text)], ..Message::NONE };

static PATH_ITEM: Message = Message {
    fields: &[
        ("get", 2, Form::Message(&[], &OPERATION)),
        ("put", 3, Form::Message(&[], &OPERATION)),
        ("post", 4, Form::Message(&[], &OPERATION)),
        ("delete", 5, Form::Message(&[], &OPERATION)),
        ("patch", 8, Form::Message(&[], &OPERATION)),
        ("parameters", 9, Parameters),
    ],
    extensions: Some(10),
    ..Message::NONE
};

static OPERATION: Message = Message {
    fields: &[
        ("tags", 1, Texts),
        ("description", 3, Text),
        ("operationId", 5, Text),
        ("produces", 6, Texts),
        ("consumes", 7, Texts),
        ("parameters", 8, Parameters),
        ("responses", 9, Named(1, &[1], &RESPONSE)),
    ],
    extensions: Some(13),
    ..Message::NONE
};

static RESPONSE: Message =
    Message { fields: &[("description", 1, Text), ("schema", 2, Form::Message(&[1], &SCHEMA))], ..Message::NONE };

static BODY_PARAMETER: Message = Message {
    fields: &[("name", 2, Text), ("in", 3, Text), ("required", 4, Bool), ("schema", 5, Form::Message(&[], &SCHEMA))],
    ..Message::NONE
};

static QUERY_PARAMETER: Message = Message {
    fields: &[
        ("in", 2, Text),
        ("description", 3, Text),
        ("name", 4, Text),
        ("type", 6, Text),
        ("uniqueItems", 20, Bool),
    ],
    ..Message::NONE
};

static PATH_PARAMETER: Message = Message {
    fields: &[("required", 1, Bool), ("in", 2, Text), ("description", 3, Text), ("name", 4, Text), ("type", 5, Text)],
    ..Message::NONE
};

static SCHEMA: Message = Message {
    fields: &[
        ("$ref", 1, Text),
        ("format", 2, Text),
        ("description", 4, Text),
        ("default", 5, Any),
        ("required", 19, Texts),
        ("additionalProperties", 21, Form::Message(&[1], &SCHEMA)),
        ("type", 22, TextWithin(1)),
        ("items", 23, Form::Message(&[1], &SCHEMA)),
        ("properties", 25, Named(1, &[], &SCHEMA)),
    ],
    extensions: Some(31),
    ..Message::NONE
};

/// Parameter locations: the value of `in`, the wrapper field numbers, and the message.
pub(super) static PARAMETERS: &[(&str, &[u32], &Message)] = &[
    ("body", &[1, 1], &BODY_PARAMETER),
    ("query", &[1, 2, 3], &QUERY_PARAMETER),
    ("path", &[1, 2, 4], &PATH_PARAMETER),
];
