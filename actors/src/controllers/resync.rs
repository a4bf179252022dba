//! Asks for the keys of all objects although nothing changed: when a node begins to lead ([`at_once`]), and now and then, which repairs whatever was
//! lost ([`periodically`]).
//!
//! They are the queues' backlog: a large cluster has work for minutes here, and neither a new Deployment nor the endpoints of a dead machine wait for that.

use std::sync::Arc;
use std::time::Duration;

use api::kinds::Kind;
use apiserver::object;
use store::{Record, View};
use supervisor::{Error, Urgency};
use tokio::time::sleep;

use super::{Queues, facts, snapshot};
use crate::context::Context;

/// From the end of one walk over all objects to the beginning of the next.
const PERIOD: Duration = Duration::from_secs(600);

/// Objects of one step.
const STEP: usize = 64;

/// The pause after a step where nobody waits for it: 100,000 objects take five minutes.
const PAUSE: Duration = Duration::from_millis(200);

/// All there is of these kinds, as quickly as it goes.
pub(super) async fn at_once(context: Arc<Context>, queues: Queues, kinds: Vec<&'static Kind>) -> Result<(), Error> {
    tell_all(&context, &queues, kinds, Duration::ZERO).await
}

/// Until there is no view to be had.
pub(super) async fn periodically(context: &Context, queues: &Queues) -> Result<(), Error> {
    loop {
        sleep(PERIOD).await;
        queues.tell_facts(&facts::of(&context.view().await?, context));
        let kinds = snapshot::catalog(context).stored().collect();
        tell_all(context, queues, kinds, PAUSE).await?;
    }
}

/// Each object as if it had just been created.
async fn tell_all(context: &Context, queues: &Queues, kinds: Vec<&'static Kind>, pause: Duration) -> Result<(), Error> {
    for kind in kinds {
        let catalog = snapshot::catalog(context);
        let tell = |view: &View, one: &Record| queues.tell(view, &catalog, kind, [None, Some(one)], Urgency::Backlog);
        walk(&object::prefix(kind, ""), pause, || context.view(), tell).await?;
    }
    Ok(())
}

/// Each step has the newest view: none is held meanwhile, and nothing is told that is gone.
async fn walk<F: Future<Output = Result<View, Error>>>(
    prefix: &str,
    pause: Duration,
    newest: impl Fn() -> F,
    mut tell: impl FnMut(&View, &Record),
) -> Result<(), Error> {
    let mut after: Option<store::Key> = None;
    loop {
        let view = newest().await?;
        let step = view.range(prefix, after.as_deref()).take(STEP).inspect(|record| tell(&view, record));
        let Some((STEP, last)) = (1..).zip(step).last() else { return Ok(()) };
        after = Some(last.key.clone());
        drop(view);
        sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use api::kinds::node::NODE;
    use serde_json::json;
    use store::{Command, Entry, Op, RequestId, State};
    use tokio::time::Instant;

    use super::*;

    fn write(state: &RefCell<State>, ops: Vec<Op>) {
        let index = state.borrow().applied().index + 1;
        let command = Command { request: RequestId(index.into()), guards: vec![], ops };
        state.borrow_mut().apply(Entry { index, term: 1 }, &command);
    }

    #[tokio::test(start_paused = true)]
    async fn all_that_is_still_there_is_told_once_and_a_step_at_a_time() {
        let (state, key) = (RefCell::<State>::default(), |at: usize| object::key(&NODE, "", &format!("n{at:03}")));
        write(&state, (0..2 * STEP + 2).map(|at| object::put(&NODE, key(at), &json!({}))).collect());
        let (began, mut told) = (Instant::now(), Vec::new());
        let tell = |_: &View, record: &Record| {
            told.push((record.key.clone(), began.elapsed()));
            if record.key == key(0) {
                write(&state, vec![Op::Delete(key(STEP))]);
            }
        };
        let newest = || std::future::ready(Ok(state.borrow().view()));
        walk(&object::prefix(&NODE, ""), PAUSE, newest, tell).await.expect("there are views");
        let keys = (0..2 * STEP + 2).filter(|at| *at != STEP).map(key);
        let times = (0..).flat_map(|step| [PAUSE * step; STEP]);
        assert_eq!(told, keys.zip(times).collect::<Vec<_>>());
    }
}
