//! The optimistic write loop: read, decide, propose, and retry on conflict.
//!
//! A decision is a pure function of a [`View`], and is first made on local state. A write has preconditions on what it
//! read. A decision that writes nothing (an error or a no-op) is only trusted if the view was linearizable.

use std::sync::Arc;

use api::meta;
use api_json::Value;
use store::wire::{COMMAND_BYTES, encode_command};
use store::{Command, CommandRejection, Freshness, Guard, Op, Outcome, RequestId, Revision, View};

use crate::admission::matching::Change;
use crate::admission::plugins::backup_hooks::HookChange;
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
    /// Reply without writing, because the operation would change nothing or cannot be applied. Admission still sees it.
    Skip(Op, Result<Reply, ApiError>),
    /// Write, then reply.
    Write(Write),
    /// Like [`Step::Write`], but only if the user may change the pod's backup hooks.
    WriteHooks(Write, HookChange),
    /// An update that removes the last finalizer. The write deletes the object, but admission sees an update to this one.
    Finalize(Write, Value),
}

impl Step {
    /// Returns the step for a write that may change a pod's backup hooks.
    pub(crate) fn for_write(write: Write, hooks: Option<HookChange>) -> Self {
        match hooks {
            Some(change) => Self::WriteHooks(write, change),
            None => Self::Write(write),
        }
    }

    fn reviewed(&self) -> Reviewed<'_> {
        match self {
            Self::Write(write) | Self::WriteHooks(write, _) => Reviewed { op: write.ops.first(), finalized: None },
            Self::Finalize(write, object) => Reviewed { op: write.ops.first(), finalized: Some(object) },
            Self::Skip(op, _) => Reviewed { op: Some(op), finalized: None },
        }
    }
}

/// The part of a [`Step`] that validating admission sees.
struct Reviewed<'a> {
    op: Option<&'a Op>,
    /// The object that admission sees instead of a deletion.
    finalized: Option<&'a Value>,
}

/// The objects that mutating admission receives, in served form.
pub struct Draft {
    /// The object to mutate.
    pub new: Value,
    /// The stored object, or null for a create.
    pub old: Value,
}

/// The part of a write that depends on its verb. Each attempt calls `draft`, runs mutating admission, and calls `decide`.
pub trait Decision: Send {
    /// Returns the objects for mutating admission, or `None` if the verb has none. It is called only if a webhook or
    /// policy may apply.
    ///
    /// # Errors
    /// The request's error.
    fn draft(&mut self, _view: &View) -> Result<Option<Draft>, ApiError> {
        Ok(None)
    }

    /// Decides the write. `mutated` is the result of mutating admission, if that ran.
    ///
    /// # Errors
    /// The request's error.
    fn decide(&mut self, view: &View, mutated: Option<&Value>) -> Result<Step, ApiError>;
}

/// A decision without mutating admission, such as a deletion's.
impl<F: FnMut(&View) -> Result<Step, ApiError> + Send> Decision for F {
    fn decide(&mut self, view: &View, _: Option<&Value>) -> Result<Step, ApiError> {
        self(view)
    }
}

/// The result of mutating admission. Retries reuse it while the old object is unchanged.
struct Mutated {
    object: Value,
    /// The resource version of the old object. Empty if there is none.
    base_version: String,
}

/// Runs the write loop, with the webhooks and policies of `admission` if it is given.
///
/// # Errors
/// An error from the decision, a webhook or the store. `contended` after too many conflicts.
pub async fn run(
    shared: &Arc<ServerState>,
    options: CommitOptions,
    contended: impl Fn() -> ApiError + Send,
    mut admission: Option<DynamicAdmission<'_>>,
    mut decision: impl Decision,
) -> Result<Reply, ApiError> {
    let mut freshness = Freshness::Any;
    let mut mutated = None;

    for _ in 0..MAX_TRIES {
        let view = shared.storage.read(freshness).await?;
        let active = admission.as_ref().filter(|admission| admission.may_apply(shared, &view));
        let has_dynamic_admission = active.is_some();

        let draft = if has_dynamic_admission { decision.draft(&view) } else { Ok(None) };
        let decided = match (draft, active) {
            (Err(error), _) => Err(error),
            (Ok(Some(draft)), Some(active)) => {
                match Box::pin(mutate(shared, &view, active, draft, &mut mutated)).await? {
                    Some(object) => decision.decide(&view, Some(object)),
                    None => {
                        convert_pending(shared, Some(active)).await?;
                        continue;
                    }
                }
            }
            (Ok(_), _) => decision.decide(&view, None),
        };

        if convert_pending(shared, admission.as_ref()).await? {
            continue;
        }

        // A write is protected by its preconditions. Any other outcome may come from stale state, so decide again if a
        // linearizable read shows newer state.
        if !matches!(decided, Ok(Step::Write(_) | Step::Finalize(..))) && freshness != Freshness::Linearizable {
            freshness = Freshness::Linearizable;
            if shared.storage.read(freshness).await?.revision() != view.revision() {
                continue;
            }
        }

        let step = decided?;
        if let Step::WriteHooks(_, change) = &step {
            Box::pin(change.authorize(shared)).await?;
        }

        // Run validating admission. Its verdict counts only if it lacked no conversion.
        if let Some(active) = admission.as_mut().filter(|_| has_dynamic_admission) {
            let reviewed = step.reviewed();
            let verdict = Box::pin(review(shared, &view, active, reviewed)).await;
            if convert_pending(shared, admission.as_ref()).await? {
                continue;
            }
            verdict?;
        }

        let write = match step {
            Step::Write(write) | Step::WriteHooks(write, _) | Step::Finalize(write, _) => write,
            Step::Skip(_, outcome) => return outcome,
        };

        if options.dry_run {
            let revision = current_revision(&write).unwrap_or_else(|| view.revision());
            return Ok((write.reply)(revision, write.ops));
        }

        if let Some(reply) = propose(shared, options, write).await? {
            return Ok(reply);
        }
    }

    Err(contended())
}

/// Runs mutating admission on a draft, unless `last` already has the result. Returns `None` if an object must be
/// converted first.
async fn mutate<'a>(
    shared: &Arc<ServerState>,
    view: &View,
    admission: &DynamicAdmission<'_>,
    draft: Draft,
    last: &'a mut Option<Mutated>,
) -> Result<Option<&'a Value>, ApiError> {
    if admission.needs_conversion() {
        return Ok(None);
    }

    let base_version = meta::resource_version(&draft.old);
    if last.as_ref().is_none_or(|last| last.base_version != base_version) {
        let result = admission.mutate(shared, view, &draft.new, &draft.old).await;
        // A result that lacked a conversion is discarded.
        if admission.needs_conversion() {
            return Ok(None);
        }
        *last = Some(Mutated { object: result?, base_version: base_version.to_owned() });
    }

    Ok(last.as_ref().map(|last| &last.object))
}

/// Runs the conversions that the last step needed. Returns whether there were any, so that it must be repeated.
async fn convert_pending(shared: &ServerState, admission: Option<&DynamicAdmission<'_>>) -> Result<bool, ApiError> {
    match admission.filter(|admission| admission.needs_conversion()) {
        Some(admission) => Box::pin(admission.convert(shared)).await.map(|()| true),
        None => Ok(false),
    }
}

/// Runs validating admission on a decision. Returns `Ok` without validating if an object must be converted first, so
/// the caller must check for pending conversions.
async fn review(
    shared: &ServerState,
    view: &View,
    admission: &mut DynamicAdmission<'_>,
    reviewed: Reviewed<'_>,
) -> Result<(), ApiError> {
    let Some(op) = reviewed.op else { return Ok(()) };
    let (new, old) = admission.change(view, op)?;
    if admission.needs_conversion() {
        return Ok(());
    }
    admission.validate(shared, view, Change { new: reviewed.finalized.unwrap_or(&new), old: &old }).await
}

/// Returns the current revision of the written object, which a dry run reports unchanged.
fn current_revision(write: &Write) -> Option<Revision> {
    let (Op::Put { key, .. } | Op::Delete(key)) = write.ops.first()? else { return None };
    write.guards.iter().find_map(|guard| match guard {
        Guard::Unchanged(other, revision) if other == key => Some(*revision),
        _ => None,
    })
}

/// Fails with 413 if patches have grown an object beyond what the store takes. The store's own error would tell the
/// client to try again.
fn check_size(command: &Command) -> Result<(), ApiError> {
    // Only a large write is worth encoding twice. It repeats parts of the body as labels, fields and indexes.
    let is_large =
        |op: &Op| matches!(op, Op::Put { body, .. } if body.head.len() + body.tail.len() > COMMAND_BYTES / 8);
    if command.ops.iter().any(is_large) && encode_command(command).is_err() {
        return Err(api::status::Status::request_entity_too_large(COMMAND_BYTES).into());
    }

    Ok(())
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

    let term_guard = options.term.map(|_| write.guards.len() - 1);
    let command = Command { request: RequestId(rand::random()), guards: write.guards, ops: write.ops.clone() };
    check_size(&command)?;

    match shared.storage.propose(command).await? {
        Outcome::Applied { revision } => {
            if let Some(Op::Delete(key)) = write.ops.first() {
                crate::object::note_deletion(key);
            }
            Ok(Some((write.reply)(revision, write.ops)))
        }
        Outcome::Refused(CommandRejection::Guard(index)) if Some(index) == term_guard => {
            Err(ApiError::unavailable("the leadership term that issued this write has ended"))
        }
        Outcome::Refused(CommandRejection::Guard(_) | CommandRejection::Claimed { .. }) => Ok(None),
        Outcome::Refused(CommandRejection::Ceiling { name, value }) => {
            let message = format!("exceeded quota: {name}, used: {value}");
            Err(api::status::Status::failure(403, "Forbidden", message, None).into())
        }
    }
}
