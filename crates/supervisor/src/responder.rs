//! Actors that own their state and handle typed requests, one at a time.
//!
//! A request is an actix message. Its handler runs as a task on the shared runtime, so a slow handler does not delay
//! other actors. After a panic or a missed deadline, the next request gets a new instance from the factory.

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::{Instrument, Span, warn, warn_span};

use crate::failure::{Crash, injected_panic, join_within};
use crate::observation::{ActorKind, Observation, Supervised};

/// Maximum queued requests. Further callers wait in order, so a burst slows its senders down instead of failing.
pub(crate) const MAILBOX_CAPACITY: usize = 64;

/// Implemented by an actor for each type of request that it handles.
pub trait Respond<R>: Send + 'static {
    /// The value that the caller receives.
    type Response: Send + 'static;

    /// Handles one request. It must not wait for a request to its own mailbox.
    fn respond(&mut self, request: R) -> impl Future<Output = Self::Response> + Send;
}

/// The reason why a request got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MailboxError {
    /// The actor panicked or missed its deadline. The request may have been carried out in part.
    #[error("the {0} actor panicked or timed out")]
    Crashed(&'static str),
    /// The actor has stopped.
    #[error("the {0} actor has stopped")]
    Stopped(&'static str),
}

/// The handle for sending requests to the actor `A`. It is cheap to clone.
pub struct Mailbox<A: Send + 'static> {
    address: Addr<Responder<A>>,
    shared: Arc<Shared>,
}

/// The state that is kept outside the actor, so that reading it does not wait for a slow request.
struct Shared {
    name: &'static str,
    /// The free slots of the mailbox. actix's own bound grows with the number of senders.
    slots: Arc<Semaphore>,
    status: Mutex<Observation>,
}

impl<A: Send + 'static> Mailbox<A> {
    pub(crate) fn start(arbiter: &ArbiterHandle, name: &'static str, deadline: Duration, factory: Factory<A>) -> Self {
        let shared = Arc::new(Shared {
            name,
            slots: Arc::new(Semaphore::new(MAILBOX_CAPACITY)),
            status: Mutex::new(Observation::new(name, ActorKind::Responder)),
        });

        let responder = Responder { deadline, factory, instance: None, shared: shared.clone() };
        let address = Responder::start_in_arbiter(arbiter, |ctx| {
            ctx.set_mailbox_capacity(MAILBOX_CAPACITY);
            responder
        });
        Self { address, shared }
    }

    /// Sends a request and waits for the response. If this future is dropped, a request that is still queued is
    /// skipped, and one that has started runs to its end.
    ///
    /// # Errors
    /// See [`MailboxError`].
    pub async fn request<R: Send + 'static>(&self, request: R) -> Result<A::Response, MailboxError>
    where
        A: Respond<R>,
    {
        let name = self.shared.name;
        let slot = self.shared.slots.clone().acquire_owned().await.map_err(|_| MailboxError::Stopped(name))?;

        // The caller's span is the parent, so a log line also says who sent the request.
        let span = warn_span!("actor", %name, request = %short_type_name::<R>());
        let envelope = Envelope { request, span, slot, response: std::marker::PhantomData };
        self.address.send(envelope).await.map_err(|_| MailboxError::Stopped(name))?
    }
}

fn short_type_name<T>() -> &'static str {
    let path = std::any::type_name::<T>();
    path.rsplit_once("::").map_or(path, |(_, name)| name)
}

impl<A: Send + 'static> Clone for Mailbox<A> {
    fn clone(&self) -> Self {
        Self { address: self.address.clone(), shared: self.shared.clone() }
    }
}

impl<A: Send + 'static> std::fmt::Debug for Mailbox<A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Mailbox({})", self.shared.name)
    }
}

impl<A: Send + 'static> Supervised for Mailbox<A> {
    fn observe(&self) -> BoxFuture<'_, Option<Observation>> {
        Box::pin(async {
            if self.shared.slots.is_closed() {
                return None;
            }

            let waiting = MAILBOX_CAPACITY - self.shared.slots.available_permits();
            Some(Observation { waiting, ..self.shared.status.lock().clone() })
        })
    }

    fn inject_panic(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let _crashed = self.address.send(InjectPanic).await;
        })
    }

    /// Rejects new requests. The actor is dropped with its last mailbox handle.
    fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { self.shared.slots.close() })
    }
}

/// A request of type `R`, whose response has type `T`.
struct Envelope<R, T> {
    request: R,
    span: Span,
    slot: OwnedSemaphorePermit,
    response: std::marker::PhantomData<T>,
}

impl<R, T: 'static> Message for Envelope<R, T> {
    type Result = Result<T, MailboxError>;
}

#[derive(Message)]
#[rtype(result = "Result<(), MailboxError>")]
struct InjectPanic;

type Factory<A> = Box<dyn Fn() -> A + Send>;

/// The actix actor that supervises an `A`.
struct Responder<A> {
    deadline: Duration,
    factory: Factory<A>,
    /// `None` before the first request, during a request, and after a crash.
    instance: Option<Box<A>>,
    shared: Arc<Shared>,
}

impl<A: Send + 'static> Actor for Responder<A> {
    type Context = Context<Self>;
}

impl<A: Send + 'static> Responder<A> {
    /// Lends the instance to a task, and takes no other message until that task has ended.
    fn lend<T, F>(&mut self, work: impl FnOnce(Box<A>) -> F) -> AtomicResponse<Self, Result<T, MailboxError>>
    where
        T: Send + 'static,
        F: Future<Output = (Box<A>, T)> + Send + 'static,
    {
        let instance = self.instance.take().unwrap_or_else(|| Box::new((self.factory)()));
        let mut task = tokio::spawn(work(instance));
        let deadline = self.deadline;

        let outcome = async move {
            let outcome = join_within(deadline, &mut task).await;
            if matches!(outcome, Err(Crash::Deadline)) {
                // An abort does not interrupt a blocking call, and two instances must never run at once.
                let _ = task.await;
            }
            outcome
        };
        AtomicResponse::new(Box::pin(outcome.into_actor(self).map(|outcome, responder, _| responder.finish(outcome))))
    }

    fn finish<T>(&mut self, outcome: Result<(Box<A>, T), Crash>) -> Result<T, MailboxError> {
        match outcome {
            Ok((instance, response)) => {
                self.instance = Some(instance);
                self.shared.status.lock().runs += 1;
                Ok(response)
            }
            Err(crash) => {
                warn!(actor = self.shared.name, error = %crash, "request panicked or timed out; rebuilding the actor");
                self.shared.status.lock().record_crash(&crash);
                Err(MailboxError::Crashed(self.shared.name))
            }
        }
    }
}

impl<A, R, T> Handler<Envelope<R, T>> for Responder<A>
where
    A: Respond<R, Response = T>,
    R: Send + 'static,
    T: Send + 'static,
{
    type Result = AtomicResponse<Self, Result<T, MailboxError>>;

    fn handle(&mut self, envelope: Envelope<R, T>, _: &mut Self::Context) -> Self::Result {
        let Envelope { request, span, slot, .. } = envelope;
        drop(slot);

        self.lend(|mut instance| async move {
            let response = instance.respond(request).instrument(span).await;
            (instance, response)
        })
    }
}

impl<A: Send + 'static> Handler<InjectPanic> for Responder<A> {
    type Result = AtomicResponse<Self, Result<(), MailboxError>>;

    fn handle(&mut self, _: InjectPanic, _: &mut Self::Context) -> Self::Result {
        self.lend(|_instance| async { injected_panic() })
    }
}
