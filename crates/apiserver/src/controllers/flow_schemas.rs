//! Loads FlowSchemas and priority levels from the store, and sets the `Dangling` condition of each FlowSchema.

use std::sync::Arc;
use std::time::Duration;

use api::kinds::flow_control::{self, DANGLING, FLOW_SCHEMA, PRIORITY_LEVEL_CONFIGURATION};
use api_json::json;
use futures::{StreamExt, stream};
use store::{Freshness, Scope, View};
use tokio::time::sleep;

use super::conditions;
use crate::flow_control::FlowControl;
use crate::object;
use crate::state::ServerState;

/// Delay before the configuration is reloaded after the store watch ends.
const REBUILD_DELAY: Duration = Duration::from_millis(200);

/// Keeps the configuration in sync with the store.
pub(crate) async fn run_sync(shared: Arc<ServerState>) {
    let scopes = [&FLOW_SCHEMA, &PRIORITY_LEVEL_CONFIGURATION]
        .map(|kind| Scope { prefix: object::prefix(kind, ""), index: None });
    loop {
        if let Ok(view) = shared.storage.read(Freshness::Any).await {
            refresh(&shared.flow, &view);
            update_dangling_conditions(&shared, &view).await;

            let changes: Result<Vec<_>, _> =
                scopes.iter().map(|scope| shared.storage.watch(scope.clone(), view.revision())).collect();
            if let Ok(changes) = changes {
                let mut changes = stream::select_all(changes);
                while let Some(Ok(batch)) = changes.next().await {
                    let Some(first) = batch.first() else { continue };
                    let Ok(view) = shared.storage.read(Freshness::AtLeast(first.revision)).await else { break };
                    refresh(&shared.flow, &view);
                    update_dangling_conditions(&shared, &view).await;
                }
            }
        }

        tokio::select! {
            () = shared.closing.cancelled() => return,
            () = sleep(REBUILD_DELAY) => {}
        }
    }
}

/// Updates the `Dangling` condition of each FlowSchema if it changed.
async fn update_dangling_conditions(shared: &Arc<ServerState>, view: &View) {
    for mut schema in view.range(&object::prefix(&FLOW_SCHEMA, ""), None).map(|record| object::decode(record)) {
        let level = flow_control::level(&schema).to_owned();
        let exists = view.get(&object::key(&PRIORITY_LEVEL_CONFIGURATION, "", &level)).is_some();
        let (status, reason, detail) = match exists {
            true => ("False", "Found", "and it exists"),
            false => ("True", "NotFound", "but there is no such object"),
        };

        let message =
            format!("This FlowSchema references the PriorityLevelConfiguration object named {level:?} {detail}");
        let condition = json!({ "type": DANGLING, "status": status, "reason": reason, "message": message });
        conditions::set_condition(shared, &FLOW_SCHEMA, &mut schema, condition).await;
    }
}

fn refresh(flow: &FlowControl, view: &View) {
    let list =
        |kind| view.range(&object::prefix(kind, ""), None).map(|record| object::decode(record)).collect::<Vec<_>>();
    let schemas = list(&FLOW_SCHEMA);
    let levels = list(&PRIORITY_LEVEL_CONFIGURATION);

    // Keep the defaults until the cluster's own configuration has been created.
    if !schemas.is_empty() && !levels.is_empty() {
        flow.set(schemas.into_iter(), &levels);
    }
}
