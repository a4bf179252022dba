//! GET and LIST of ComponentStatuses, which are generated on request.

use std::sync::Arc;

use api::kinds::component_status::{COMPONENTS, of};
use store::{Freshness, Op, Revision};

use crate::object;
use crate::request::route::Verb;
use crate::request::{Items, Object, Payload, Reply, Request};
use crate::state::ServerState;
use crate::status::ApiError;

const WARNING: &str = "v1 ComponentStatus is deprecated in v1.19+";

/// Reports all control plane components as healthy if there is a quorum.
pub(super) async fn handle(shared: &Arc<ServerState>, request: &Request) -> Result<Reply, ApiError> {
    let state = shared.storage.read(Freshness::Linearizable).await.map_err(|error| error.to_string());
    let (revision, error) = match &state {
        Ok(view) => (view.revision(), None),
        Err(why) => (Revision(0), Some(why.as_str())),
    };

    let all = COMPONENTS.iter().map(|name| of(name, error));
    let payload = match request.verb {
        Verb::List => {
            let records = all.filter_map(|status| {
                let key = api::meta::name(&status).into();
                let put = Op::Put {
                    key,
                    body: object::encode(&status),
                    fields: Vec::new(),
                    indexes: Vec::new(),
                    labels: Vec::new(),
                };
                object::record(put, None, Revision(0))
            });
            Payload::List(Items {
                revision,
                records: records.collect(),
                continue_token: String::new(),
                remaining: None,
            })
        }
        _ => {
            let found = all.into_iter().find(|status| api::meta::name(status) == request.target.name);
            let found = found.ok_or_else(|| ApiError::not_found(&request.target.kind, &request.target.name))?;
            Payload::Object(Object::Served(found))
        }
    };

    Ok(Reply { code: 200, payload, warnings: vec![WARNING.to_owned()] })
}
