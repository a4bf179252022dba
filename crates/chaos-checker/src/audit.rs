//! Reads back the writes that the API and the volume acknowledged.

use std::collections::BTreeMap;
use std::time::Duration;

use api_json::{Value, json};

use crate::clients::Clients;
use crate::judge::volume;
use crate::setup::{Api, writes_path};
use crate::{Assessment, Error, Outcome, Promise};

/// Audits the API writes since the previous audit.
pub(crate) fn api_writes(api: &Api, clients: &Clients) -> Result<Outcome, Error> {
    let acknowledged = std::mem::take(&mut *clients.recorder.api_writes.lock());
    if acknowledged.is_empty() {
        return Ok(Outcome::not_checked("no write was acknowledged"));
    }

    let mut violations = Vec::new();
    for node in &clients.settings.nodes {
        let ids = acknowledged.iter().filter(|(client, _)| client == node).map(|(_, id)| id);
        let removals: BTreeMap<String, Value> = ids.map(|id| (id.to_string(), Value::Null)).collect();

        let stored = api.get(&writes_path(node))?.unwrap_or_default();
        let lost = removals.keys().filter(|id| stored["data"][id.as_str()].is_null()).count();
        if lost > 0 {
            violations.push(format!("{lost} of {} writes from {node} are missing", removals.len()));
        } else {
            // This keeps the object small.
            api.patch(&writes_path(node), &json!({ "data": removals }))?;
        }
    }
    Ok(Outcome::from_violations(&violations))
}

/// Audits all writes to the volume, after a fault that started at `began`.
pub(crate) async fn volume_writes(clients: &Clients, began: Duration, assessment: &mut Assessment) {
    // Copy first, because the ledger need not have the writes that are acknowledged after it was read.
    let writes = clients.recorder.volume_writes.lock().clone();

    assessment.promises.extend(volume::one_writer(&writes, began).map(|outcome| Promise::ONE_WRITER.with(outcome)));

    let stored = match clients.read_ledger().await {
        Ok(stored) => stored,
        Err(error) => return assessment.promises.push(Promise::BOUNDED_LOSS.with(Outcome::not_checked(error))),
    };
    assessment.promises.push(Promise::BOUNDED_LOSS.with(volume::bounded_loss(&writes, &stored, began)));

    let lost: Vec<_> = writes.iter().filter(|write| !stored.contains(&write.value.id)).collect();
    if let Some((first, last)) = lost.first().zip(lost.last()) {
        assessment.lost_volume_writes = lost.len();
        assessment.lost_volume_seconds = (last.finished - first.sent).as_secs_f32();
    }

    // Each loss counts against one fault only.
    clients.recorder.volume_writes.lock().retain(|write| lost.iter().all(|lost| lost.value.id != write.value.id));
}
