//! Content negotiation. See
//! <https://kubernetes.io/docs/reference/using-api/api-concepts/#alternate-representations-of-resources>.
//!
//! As upstream, Tables are not available in protobuf. Clients that request one also accept JSON.

use api::protobuf;

/// Maximum number of `Accept` entries to parse. Clients send at most five.
const MAX_ENTRIES: usize = 32;

/// The encoding of a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Encoding {
    /// `application/json`.
    #[default]
    Json,
    /// `application/yaml`.
    Yaml,
    /// `application/vnd.kubernetes.protobuf`.
    Protobuf,
}

impl Encoding {
    /// The `Content-Type`.
    #[must_use]
    pub fn media_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Yaml => "application/yaml",
            Self::Protobuf => protobuf::MEDIA,
        }
    }

    /// Returns the `Content-Type` of a watch, or `None` if the encoding cannot delimit events.
    #[must_use]
    pub fn stream_media_type(self) -> Option<&'static str> {
        match self {
            Self::Json => Some("application/json"),
            Self::Yaml => None,
            Self::Protobuf => Some("application/vnd.kubernetes.protobuf;stream=watch"),
        }
    }
}

/// The representation of an object that the client requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Shape {
    /// The object itself.
    #[default]
    Whole,
    /// A Table.
    Table(MetaVersion),
    /// PartialObjectMetadata, or a list of it.
    Partial(MetaVersion),
}

/// A version of `meta.k8s.io`. Both have the same fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MetaVersion {
    /// `v1`.
    V1,
    /// `v1beta1`.
    V1Beta1,
}

impl MetaVersion {
    /// Returns the `apiVersion`.
    #[must_use]
    pub fn api_version(self) -> &'static str {
        match self {
            Self::V1 => "meta.k8s.io/v1",
            Self::V1Beta1 => "meta.k8s.io/v1beta1",
        }
    }
}

/// The negotiated response format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Format {
    /// The encoding.
    pub encoding: Encoding,
    /// The representation.
    pub shape: Shape,
}

/// One acceptable media range.
#[derive(Clone, Debug, PartialEq)]
pub struct Range<'a> {
    /// The media type in lower case, such as `application/json` or `*/*`.
    pub media: String,
    /// Parameters except `q`.
    pub parameters: Vec<(&'a str, &'a str)>,
    quality: f32,
}

impl Range<'_> {
    /// Returns the value of a parameter.
    #[must_use]
    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|(k, _)| *k == name).map(|(_, v)| *v)
    }

    /// Returns the supported encoding that matches this range.
    #[must_use]
    pub fn encoding(&self) -> Option<Encoding> {
        match self.media.as_str() {
            "*/*" | "application/*" | "application/json" => Some(Encoding::Json),
            "application/yaml" => Some(Encoding::Yaml),
            protobuf::MEDIA => Some(Encoding::Protobuf),
            _ => None,
        }
    }

    /// Returns the number of wildcards. More specific ranges take precedence.
    fn wildcards(&self) -> usize {
        self.media.matches('*').count()
    }

    /// Returns the format that this range asks for, or `None` if it cannot be served. `tables` says whether Tables can.
    fn format(&self, tables: bool) -> Option<Format> {
        let encoding = self.encoding()?;
        match self.parameter("stream") {
            None | Some("") => {}
            Some("watch") if encoding.stream_media_type().is_some() => {}
            Some(_) => return None,
        }
        let version = match (self.parameter("g"), self.parameter("v")) {
            (Some("meta.k8s.io"), Some("v1")) => Some(MetaVersion::V1),
            (Some("meta.k8s.io"), Some("v1beta1")) => Some(MetaVersion::V1Beta1),
            _ => None,
        };
        let shape = match self.parameter("as") {
            None | Some("") => Shape::Whole,
            Some("Table") if tables && encoding != Encoding::Protobuf => Shape::Table(version?),
            Some("PartialObjectMetadata" | "PartialObjectMetadataList") => Shape::Partial(version?),
            Some(_) => return None,
        };
        Some(Format { encoding, shape })
    }
}

/// Parses the media ranges of a header, preferred first.
#[must_use]
pub fn ranges(header: &str) -> Vec<Range<'_>> {
    let mut ranges: Vec<_> = header.split(',').take(MAX_ENTRIES).filter_map(range).collect();
    ranges.sort_by(|a, b| b.quality.total_cmp(&a.quality).then(a.wildcards().cmp(&b.wildcards())));
    ranges
}

/// Parses one entry of `Accept`. Returns `None` if it is empty or its quality is zero.
fn range(entry: &str) -> Option<Range<'_>> {
    let mut parts = entry.split(';').map(str::trim);
    let media = parts.next().filter(|media| !media.is_empty())?.to_ascii_lowercase();

    let mut quality = 1.0;
    let mut parameters = Vec::new();
    for (name, value) in parts.filter_map(|part| part.split_once('=')) {
        match name {
            "q" => quality = value.parse().unwrap_or(0.0),
            _ => parameters.push((name, value.trim_matches('"'))),
        }
    }

    (quality > 0.0).then_some(Range { media, parameters, quality })
}

/// Chooses the response format for an object. No header means JSON. `tables` and `protobuf` say whether the kind
/// supports them.
///
/// # Errors
/// Returns `None` if no acceptable format is available (406).
#[must_use]
pub fn negotiate(header: Option<&str>, tables: bool, protobuf: bool) -> Option<Format> {
    match header.map(str::trim) {
        None | Some("" | "application/json" | "*/*") => Some(Format::default()),
        Some(header) => {
            let ranges = ranges(header);
            let mut formats = ranges.iter().filter_map(|range| range.format(tables));
            formats.find(|format| protobuf || format.encoding != Encoding::Protobuf)
        }
    }
}

/// Chooses the encoding of a Status or discovery document, which have only one representation. Falls back to JSON.
#[must_use]
pub fn negotiate_encoding(header: Option<&str>) -> Encoding {
    let ranges = ranges(header.unwrap_or_default());
    let mut formats = ranges.iter().filter_map(|range| range.format(false));
    formats.find(|format| format.shape == Shape::Whole).unwrap_or_default().encoding
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(header: &str, expect: Option<(Encoding, Shape)>) {
        assert_eq!(
            negotiate(Some(header), true, true),
            expect.map(|(encoding, shape)| Format { encoding, shape }),
            "{header}"
        );
    }

    #[test]
    fn picks_best_supported_format() {
        use Encoding::*;
        use MetaVersion::*;
        use Shape::*;
        check("", Some((Json, Whole)));
        check("*/*", Some((Json, Whole)));
        check("application/yaml", Some((Yaml, Whole)));
        check("application/json;q=0.1, application/yaml;q=0.9", Some((Yaml, Whole)));
        check("application/vnd.kubernetes.protobuf,application/json", Some((Protobuf, Whole)));
        check("application/json,application/vnd.kubernetes.protobuf", Some((Json, Whole)));
        check("application/json;q=0.8,application/vnd.kubernetes.protobuf;q=0.9", Some((Protobuf, Whole)));
        check("application/vnd.kubernetes.protobuf;stream=watch", Some((Protobuf, Whole)));
        check("application/yaml;stream=watch", None);
        check("application/vnd.kubernetes.protobuf;stream=other,application/yaml", Some((Yaml, Whole)));
        check(
            "application/vnd.kubernetes.protobuf;as=PartialObjectMetadata;g=meta.k8s.io;v=v1",
            Some((Protobuf, Partial(V1))),
        );
        check(
            "application/vnd.kubernetes.protobuf;as=Table;g=meta.k8s.io;v=v1,application/json;as=Table;g=meta.k8s.io;v=v1",
            Some((Json, Table(V1))),
        );
        check("*/*,application/yaml", Some((Yaml, Whole)));
        check("application/*,application/vnd.kubernetes.protobuf", Some((Protobuf, Whole)));
        check("application/json;as=Table;v=v1;g=meta.k8s.io,application/json", Some((Json, Table(V1))));
        check("application/json;as=Table;v=v9;g=meta.k8s.io,application/json", Some((Json, Whole)));
        check("application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io", Some((Json, Partial(V1))));
        check("text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8", Some((Json, Whole)));
        check("application/json;as=Table;v=v1beta1;g=meta.k8s.io", Some((Json, Table(V1Beta1))));
        check("text/html", None);
        check("application/json;q=0", None);
        let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
        assert_eq!(negotiate(Some(table), false, true), None);
        assert_eq!(negotiate(Some(&format!("{table},application/json")), false, true), Some(Format::default()));
    }

    #[test]
    fn status_uses_clients_object_encoding() {
        let check = |header: &str, expect| assert_eq!(negotiate_encoding(Some(header)), expect, "{header}");
        check("", Encoding::Json);
        check("text/html", Encoding::Json);
        check("application/vnd.kubernetes.protobuf,application/json", Encoding::Protobuf);
        check("application/json;as=Table;v=v1;g=meta.k8s.io,application/yaml", Encoding::Yaml);
        check("application/vnd.kubernetes.protobuf;as=PartialObjectMetadata;v=v1;g=meta.k8s.io", Encoding::Json);
        assert_eq!(negotiate_encoding(None), Encoding::Json);
    }
}
