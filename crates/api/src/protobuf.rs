//! The Kubernetes protobuf encoding, which client-go's typed clients and kubectl 1.32+ use for built-in kinds.
//!
//! [`decode`] and [`encode`] are driven by the schemas in [`crate::type_info`]. Decoding lists and patches is not
//! supported.
//!
//! Go sends most fields even if they are empty, so protobuf does not distinguish empty from absent as JSON does.
//! [`Field::omits`](crate::type_info::Field::omits) decides which values are dropped.
//!
//! See <https://kubernetes.io/docs/reference/using-api/api-concepts/#protobuf-encoding> and
//! <https://protobuf.dev/programming-guides/encoding/>.

mod decode;
mod encode;
mod envelope;
mod wire;

pub use decode::{DecodeError, decode};
pub use encode::message;
pub use envelope::{TAIL, encode, envelope, frame, list, partial, push_item};

/// Media type of the encoding.
pub const MEDIA: &str = "application/vnd.kubernetes.protobuf";

/// The prefix of every encoded object.
const MAGIC: &[u8] = b"k8s\0";

/// The type name of a CRD schema.
const SCHEMA: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps";

#[cfg(test)]
mod tests;
