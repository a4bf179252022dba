//! `GET /mesh/v1/state-metrics`: object metrics in the format of kube-state-metrics. Every API server serves the whole
//! cluster.
//!
//! A user sees a kind's metrics in the namespaces where the user may list that kind. [`Visibility`] applies the same
//! rule to the monitoring history.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Write;
use std::io::Read;
use std::sync::Arc;

use api::kinds::Kind;
use auth::Authorizer;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use http::Response;
use monitoring_promql::Budget;
use monitoring_state_metrics::{KINDS, KindMetrics};
use store::{Freshness, View};

use super::MonitoringRequest;
use super::permissions::{self, Readable};
use crate::authorizer::Decisions;
use crate::http::body::ReplyBody;
use crate::object;
use crate::request::User;
use crate::response::plain;
use crate::state::ServerState;
use crate::state::query_limits::Reservation;
use crate::status::ApiError;

/// Bytes of a family's text to buffer before compressing. The samples of a family must be contiguous, but each object
/// adds to every family.
const CHUNK_BYTES: usize = 64 << 10;

/// Serves a scrape. The whole response is rendered and compressed first, so a client that reads slowly holds nothing
/// but that memory, which is charged to its tenant.
pub(super) async fn handle(req: MonitoringRequest<'_>) -> Result<Response<ReplyBody>, ApiError> {
    let visibility = Visibility::of(&req).await?;
    let mut reservation = req.tenant.reserve(0)?;

    let rendering = req.tenant.evaluate(req.shared.config.request_timeout(), move |budget| {
        let mut texts = Vec::new();
        for objects in KINDS {
            texts.extend(render(&visibility, objects, budget, &mut reservation)?);
        }
        Ok::<_, ApiError>((texts, reservation))
    });
    let (texts, reservation) = rendering.await??;

    let parts = stream::iter(texts.into_iter().flat_map(Text::parts)).map(move |part| {
        let _held = &reservation;
        part
    });
    let body = ReplyBody::Stream(parts.take_until(req.lifetime.ended().boxed()).boxed());
    Ok(plain(200, "text/plain; version=0.0.4; charset=utf-8", body))
}

/// Renders the metric families of one kind, for the objects that the user may list.
fn render(
    visibility: &Visibility,
    objects: &KindMetrics,
    budget: &Budget,
    memory: &mut Reservation,
) -> Result<Vec<Text>, ApiError> {
    let prefixes: Vec<store::Key> = match visibility.namespaces(objects.kind) {
        None => vec![object::prefix(objects.kind, "")],
        Some(all) => all.iter().map(|namespace| object::prefix(objects.kind, namespace)).collect(),
    };

    let families: Vec<_> = objects.families().collect();
    let mut texts: Vec<Text> = families.iter().map(|_| Text::default()).collect();
    for record in prefixes.iter().flat_map(|prefix| visibility.view.range(prefix, None)) {
        budget.poll().map_err(|_| ApiError::timeout())?;
        let mut compressed = 0;
        objects.collect(&object::served(objects.kind, record), |index, labels, value| {
            let family = families[index];
            let text = &mut texts[index];
            if text.is_empty() {
                let kind = if family.is_counter() { "counter" } else { "gauge" };
                text.open = format!("# TYPE {} {kind}\n", family.name);
            }
            compressed += text.push(family.name, labels, value);
        });
        memory.grow(compressed)?;
    }

    memory.grow(texts.iter().map(|text| text.open.capacity()).sum())?;
    Ok(texts)
}

/// The text of one metric family.
#[derive(Default)]
struct Text {
    packed: Vec<Vec<u8>>,
    open: String,
}

impl Text {
    /// Appends a sample. Returns the size of the compressed part that this completed, or 0.
    fn push(&mut self, name: &str, labels: &[(&str, &str)], value: f64) -> usize {
        self.open.push_str(name);
        for (index, (label, value)) in labels.iter().enumerate() {
            self.open.push_str(if index == 0 { "{" } else { "," });
            self.open.push_str(label);
            self.open.push_str("=\"");
            for character in value.chars() {
                match character {
                    '\\' => self.open.push_str("\\\\"),
                    '"' => self.open.push_str("\\\""),
                    '\n' => self.open.push_str("\\n"),
                    other => self.open.push(other),
                }
            }
            self.open.push('"');
        }

        // Writing to a String cannot fail.
        let _ = writeln!(self.open, "{} {value}", if labels.is_empty() { "" } else { "}" });
        if self.open.len() <= CHUNK_BYTES {
            return 0;
        }

        // The repeated names compress to about a twentieth.
        let packed = zstd::stream::encode_all(self.open.as_bytes(), 1).unwrap_or_default();
        let size = packed.capacity();
        self.packed.push(packed);
        self.open.clear();
        size
    }

    fn is_empty(&self) -> bool {
        self.packed.is_empty() && self.open.is_empty()
    }

    /// Returns the text in parts. Each is decompressed only when it is read.
    fn parts(self) -> impl Iterator<Item = Bytes> {
        let decompress = |packed: Vec<u8>| {
            let mut text = Vec::new();
            let read = zstd::Decoder::new(&packed[..]).and_then(|mut from| from.read_to_end(&mut text));
            read.map(|_| Bytes::from(text)).unwrap_or_default()
        };
        self.packed.into_iter().map(decompress).chain([Bytes::from(self.open)]).filter(|part| !part.is_empty())
    }
}

/// Decides which object metrics a user may see. Its checks scan namespaces, so use it off the serving threads.
pub(super) struct Visibility {
    shared: Arc<ServerState>,
    user: Arc<User>,
    view: View,
    decisions: Decisions,
    /// The kind that each metric name describes, if any.
    kinds: HashMap<String, Option<&'static Kind>>,
    /// By the kind's plural name.
    readable: BTreeMap<&'static str, Readable>,
}

impl Visibility {
    pub(super) async fn of(req: &MonitoringRequest<'_>) -> Result<Self, ApiError> {
        let view = req.shared.storage.read(Freshness::Any).await?;
        let shared = req.shared.clone();
        let user = req.user.clone();
        let check = |authorizer: &dyn Authorizer| {
            KINDS.iter().for_each(|metrics| drop(namespaces(authorizer, &view, &user, metrics.kind)));
        };
        let decisions = Decisions::prepare(&shared, check).await;
        Ok(Self { shared, user, view, decisions, kinds: HashMap::new(), readable: BTreeMap::new() })
    }

    /// The namespaces in which the user may list a kind; `None` means all.
    fn namespaces(&self, kind: &'static Kind) -> Option<BTreeSet<String>> {
        self.decisions.apply(&self.shared, |authorizer| namespaces(authorizer, &self.view, &self.user, kind))
    }

    /// The time from which the user may see a series, in Unix milliseconds; `None` if the user may not see it at all.
    pub(super) fn visible_since(&mut self, labels: &monitoring_promql::Labels) -> Option<i64> {
        let name = labels.get(monitoring_promql::NAME).cloned().unwrap_or_default();
        let kind = *self.kinds.entry(name).or_insert_with_key(|name| described_kind(name));
        let Some(kind) = kind else { return Some(i64::MIN) };

        if !self.readable.contains_key(kind.plural()) {
            let readable = self.namespaces(kind).map(|names| Readable::only(&self.view, names));
            self.readable.insert(kind.plural(), readable.unwrap_or_default());
        }

        match &self.readable[kind.plural()] {
            Readable { namespaces: None, .. } => Some(i64::MIN),
            // A series of a cluster-scoped kind has no namespace, so only a cluster-wide permission shows it.
            Readable { created, .. } => Some(created.get(labels.get("namespace")?)?.time.as_millisecond()),
        }
    }
}

/// Returns the kind that a metric describes. The name's prefix does not decide this: `mesh_volume_*` describes volumes.
fn described_kind(metric: &str) -> Option<&'static Kind> {
    let objects = KINDS.iter().find(|objects| objects.families().any(|family| family.name == metric))?;
    Some(objects.kind)
}

/// Returns the namespaces in which the user may list a kind. `None` means all.
fn namespaces(authorizer: &dyn Authorizer, view: &View, user: &User, kind: &'static Kind) -> Option<BTreeSet<String>> {
    let permission = ["list", kind.group(), kind.plural(), ""];
    match (permissions::is_cluster_wide(authorizer, user, permission), kind.namespaced()) {
        (true, _) => None,
        (false, true) => Some(permissions::allowed(authorizer, view, user, permission).collect()),
        (false, false) => Some(BTreeSet::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_object_metric_needs_the_permission_for_its_kind() {
        let plural = |metric: &str| described_kind(metric).map(|kind| kind.plural());
        for objects in KINDS {
            for family in objects.families() {
                assert_eq!(plural(family.name), Some(objects.kind.plural()), "{}", family.name);
            }
        }
        assert_eq!(plural("mesh_volume_used_bytes"), Some("persistentvolumes"));
        assert_eq!(plural("container_cpu_usage_seconds_total"), None);
    }

    #[test]
    fn writes_prometheus_text_format() {
        let mut text = Text::default();
        text.push("a", &[("b", "x\"y\\z\n"), ("c", "")], 1.5);
        text.push("a", &[], 1e9);
        let rendered = |text: Text| text.parts().flat_map(|part| part.to_vec()).collect::<Vec<u8>>();
        assert_eq!(
            String::from_utf8(rendered(text)).expect("text"),
            "a{b=\"x\\\"y\\\\z\\n\",c=\"\"} 1.5\na 1000000000\n"
        );
        let mut long = Text::default();
        let lines = 20_000;
        (0..lines).for_each(|number| _ = long.push("a", &[("pod", &number.to_string())], 0.0));
        assert!(long.packed.len() > 2 && long.packed.iter().map(Vec::len).sum::<usize>() < 100_000);
        let rendered = String::from_utf8(rendered(long)).expect("text");
        assert_eq!((rendered.lines().count(), rendered.lines().last()), (lines, Some("a{pod=\"19999\"} 0")));
    }
}
