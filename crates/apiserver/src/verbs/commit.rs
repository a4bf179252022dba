//! The optimistic write loop: read, decide, propose, and retry on conflict.
//!
//! A decision is a pure function of a [`View`], and is first made on local state. A write has preconditions on what it
//! read. A decision that writes nothing (an error or a no-op) is only trusted if the view was linearizable.

use std::sync::Arc;

use serde_json::Value;
use store::{Command, CommandRejection, Freshness, Guard, Op, Outcome, RequestId, Revision, View};

use crate::admission::matching::Change;
use crate::admission::webhooks::DynamicAdmission;
use crate::request::Reply;
use crate::request::options::CommitOptions;
use crate::state::ServerState;
use crate::status::ApiError;

/// Attempts before the client gets a conflict error. Only heavy contention on one object reaches this limit.
const MAX_TRIES: usize = 16;

/// A transaction and the reply to send after it commits.
pub struct Write {
    /// The preconditions.
    pub guards: Vec<Guard>,
    /// The store operations.
    pub ops: Vec<Op>,
    /// Builds the reply from the committed revision and operations.
    pub reply: Box<dyn FnOnce(Revision, Vec<Op>) -> Reply + Send>,
}

/// The result of a decision.
pub enum Step {
    /// Reply without writing.
    Done(Reply),
    /// Write, then reply.
    Write(Write),
    /// An update that removes the last finalizer. The write deletes the object, but admission sees an update to this one.
    Finalize(Write, Value),
}

/// Runs the write loop without webhooks.
///
/// # Errors
/// See [`run_with_admission`].
pub async fn run(
    shared: &Arc<ServerState>,
    options: CommitOptions,
    contended: impl Fn() -> ApiError + Send,
    mut decide: impl FnMut(&View) -> Result<Step, ApiError> + Send,
) -> Result<Reply, ApiError> {
    run_with_admission(shared, options, contended, None, |view, _| decide(view)).await
}

/// Runs the write loop, calling admission webhooks on the object to be written. If a webhook mutates the object, the
/// decision is made again with the result.
///
/// # Errors
/// An error from the decision, a webhook or the store. `contended` after too many conflicts.
pub async fn run_with_admission(
    shared: &Arc<ServerState>,
    options: CommitOptions,
    contended: impl Fn() -> ApiError + Send,
    mut admission: Option<DynamicAdmission<'_>>,
    mut decide: impl FnMut(&View, Option<&Value>) -> Result<Step, ApiError> + Send,
) -> Result<Reply, ApiError> {
    let (mut freshness, mut changed) = (Freshness::Any, None);
    for _ in 0..MAX_TRIES {
        let view = shared.storage.read(freshness).await?;
        let decided = decide(&view, changed.as_ref());
        if let Some(admission) = admission.as_ref().filter(|admission| admission.needs_conversion()) {
            Box::pin(admission.convert(shared)).await?;
            continue;
        }
        let (write, finalized) = match decided {
            Ok(Step::Write(write)) => (write, None),
            Ok(Step::Finalize(write, object)) => (write, Some(object)),
            settled if freshness == Freshness::Linearizable => return done(settled),
            settled => {
                freshness = Freshness::Linearizable;
                if shared.storage.read(freshness).await?.revision() == view.revision() {
                    return done(settled);
                }
                continue;
            }
        };
        if let Some(admission) = admission.as_mut().filter(|admission| admission.may_apply(shared, &view)) {
            let seen = admission.change(&view, &write.ops);
            if admission.needs_conversion() {
                Box::pin(admission.convert(shared)).await?;
                continue;
            }
            let (new, old) = seen?;
            let new = finalized.unwrap_or(new);
            let admitted = Box::pin(admission.admit(shared, &view, Change { new: &new, old: &old })).await;
            if admission.needs_conversion() {
                Box::pin(admission.convert(shared)).await?;
                continue;
            }
            if let Some(other) = admitted? {
                changed = Some(other);
                continue;
            }
        }
        let warnings = admission.as_mut().map(|admission| std::mem::take(&mut admission.warnings)).unwrap_or_default();
        if options.dry_run {
            let revision = current_revision(&write).unwrap_or_else(|| view.revision());
            return Ok((write.reply)(revision, write.ops).warn(warnings));
        }
        if let Some(reply) = propose(shared, options, write).await? {
            return Ok(reply.warn(warnings));
        }
    }
    Err(contended())
}

/// Returns the current revision of the written object, which a dry run reports unchanged.
fn current_revision(write: &Write) -> Option<Revision> {
    let (Op::Put { key, .. } | Op::Delete(key)) = write.ops.first()? else { return None };
    write.guards.iter().find_map(|guard| match guard {
        Guard::Unchanged(other, revision) if other == key => Some(*revision),
        _ => None,
    })
}

fn done(step: Result<Step, ApiError>) -> Result<Reply, ApiError> {
    match step? {
        Step::Done(reply) => Ok(reply),
        Step::Write(_) | Step::Finalize(..) => {
            Err(ApiError::internal("expected a reply, but the decision was a write"))
        }
    }
}

/// Proposes the write. Returns `None` if a precondition failed.
async fn propose(
    shared: &Arc<ServerState>,
    options: CommitOptions,
    mut write: Write,
) -> Result<Option<Reply>, ApiError> {
    if let Some(term) = options.term {
        write.guards.push(Guard::Term(term));
    }
    let fenced = options.term.map(|_| write.guards.len() - 1);
    let command = Command { request: RequestId(rand::random()), guards: write.guards, ops: write.ops.clone() };
    match shared.storage.propose(command).await? {
        Outcome::Applied { revision } => Ok(Some((write.reply)(revision, write.ops))),
        Outcome::Refused(CommandRejection::Guard(i)) if Some(i) == fenced => {
            Err(ApiError::unavailable("the leadership term that issued this write has ended"))
        }
        Outcome::Refused(CommandRejection::Guard(_) | CommandRejection::Claimed { .. }) => Ok(None),
        Outcome::Refused(CommandRejection::Ceiling { name, value }) => {
            let message = format!("exceeded quota: {name}, used: {value}");
            Err(api::status::Status::failure(403, "Forbidden", message, None).into())
        }
    }
}
