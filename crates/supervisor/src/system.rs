//! Starts actors, and keeps them in a supervision tree.
//!
//! The actix system has its own thread but is driven by the process's main Tokio runtime, so `tokio::spawn` in a
//! handler uses the shared workers.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use actix_rt::{Arbiter, ArbiterHandle, System};
use futures::FutureExt;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::runtime::{self, Runtime};

use crate::host::{Handle, Host, Rules, Work};
use crate::observation::{ActorKind, Observation, Supervised};
use crate::responder::Mailbox;
use crate::service::Service;

/// Starts actors in one branch of a supervision tree. A failed actor is restarted alone.
///
/// Dropping the last value of a tree aborts its services. Dropping the value from [`ActorSystem::open`] stops actix.
pub struct ActorSystem {
    runtime: runtime::Handle,
    arbiter: ArbiterHandle,
    branch: &'static str,
    /// The actors of all branches, in the order in which they started.
    tree: Arc<Mutex<Vec<Child>>>,
    _threads: Option<Threads>,
}

/// An actor in the tree.
#[derive(Clone)]
struct Child {
    branch: &'static str,
    name: &'static str,
    kind: ActorKind,
    actor: Arc<dyn Supervised>,
}

impl std::fmt::Debug for ActorSystem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ActorSystem")
    }
}

impl ActorSystem {
    /// Starts the system on a multi-thread runtime.
    ///
    /// # Errors
    /// Fails if the system's thread cannot be spawned.
    pub fn open(runtime: &Arc<Runtime>) -> std::io::Result<Self> {
        let threads = Threads::start(runtime)?;

        Ok(Self {
            runtime: runtime.handle().clone(),
            arbiter: threads.arbiter.handle(),
            branch: "",
            tree: Arc::default(),
            _threads: Some(threads),
        })
    }

    /// Returns an empty tree on the same threads. Each node in a process has its own tree.
    pub fn new_tree(&self) -> Self {
        Self { tree: Arc::default(), ..self.branch("") }
    }

    /// Returns the branch of this tree that has the given name.
    pub fn branch(&self, name: &'static str) -> Self {
        Self {
            runtime: self.runtime.clone(),
            arbiter: self.arbiter.clone(),
            branch: name,
            tree: self.tree.clone(),
            _threads: None,
        }
    }

    /// Starts a reconciler. `factory` builds it for the first key, and again after a panic or a missed deadline.
    pub fn host<W: Work>(&self, rules: Rules<W::Key>, factory: impl Fn() -> W + Send + 'static) -> Handle<W::Key> {
        let name = rules.name;
        let handle = Host::start_in(&self.arbiter, rules, factory);

        self.add(name, ActorKind::Reconciler, Arc::new(handle.clone()));
        handle
    }

    /// Like [`ActorSystem::host`], for a reconciler that is built from a clone of `handles`.
    pub fn reconciler<H: Clone + Send + 'static, W: Work>(
        &self,
        rules: Rules<W::Key>,
        handles: H,
        build: impl Fn(H) -> W + Send + 'static,
    ) -> Handle<W::Key> {
        self.host(rules, move || build(handles.clone()))
    }

    /// Starts a responder. `factory` builds it for the first request, and again after a request has panicked or taken
    /// longer than `deadline`.
    pub fn responder<A: Send + 'static>(
        &self,
        name: &'static str,
        deadline: Duration,
        factory: impl Fn() -> A + Send + 'static,
    ) -> Mailbox<A> {
        let mailbox = Mailbox::start(&self.arbiter, name, deadline, Box::new(factory));

        self.add(name, ActorKind::Responder, Arc::new(mailbox.clone()));
        mailbox
    }

    /// Starts a service. After a panic, `run` is called again with a new clone of `handles`. A service that returns is
    /// not restarted.
    pub fn service<H, F>(&self, name: &'static str, handles: H, run: impl Fn(H) -> F + Send + 'static)
    where
        H: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        self.service_on(&self.runtime, name, handles, run);
    }

    /// Like [`ActorSystem::service`], on another Tokio runtime.
    pub fn service_on<H, F>(
        &self,
        runtime: &runtime::Handle,
        name: &'static str,
        handles: H,
        run: impl Fn(H) -> F + Send + 'static,
    ) where
        H: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let service = Service::start(runtime, name, Box::new(move || run(handles.clone()).boxed()));
        self.add(name, ActorKind::Service, Arc::new(service));
    }

    fn add(&self, name: &'static str, kind: ActorKind, actor: Arc<dyn Supervised>) {
        self.tree.lock().push(Child { branch: self.branch, name, kind, actor });
    }

    fn children(&self) -> Vec<Child> {
        self.tree.lock().clone()
    }

    /// Returns the status of every actor in the tree that has not been stopped.
    pub async fn observe(&self) -> Vec<Observation> {
        let observations = self.children().into_iter().map(|child| async move {
            let observation = child.actor.observe().await?;
            Some(Observation { branch: child.branch.to_owned(), ..observation })
        });

        join_all(observations).await.into_iter().flatten().collect()
    }

    /// Makes an actor panic, to test its recovery. Does nothing if the tree has no such actor.
    pub async fn inject_panic(&self, branch: &str, name: &str) {
        for child in self.children() {
            if child.branch == branch && child.name == name {
                child.actor.inject_panic().await;
            }
        }
    }

    /// Stops the tree's actors. Responders stop last, because the others send requests to them.
    pub async fn stop(&self) {
        self.stop_all(ActorKind::Reconciler).await;
        self.stop_all(ActorKind::Service).await;
        self.stop_all(ActorKind::Responder).await;
    }

    /// Stops the actors of one branch, in the order in which they started.
    pub async fn stop_branch(&self, branch: &str) {
        for child in self.children() {
            if child.branch == branch {
                child.actor.stop().await;
            }
        }
    }

    /// Stops the tree's actors of one kind, in the order in which they started.
    pub async fn stop_all(&self, kind: ActorKind) {
        for child in self.children() {
            if child.kind == kind {
                child.actor.stop().await;
            }
        }
    }
}

/// The threads of the actix system.
struct Threads {
    system: System,
    arbiter: Arbiter,
    thread: Option<JoinHandle<std::io::Result<()>>>,
}

impl Threads {
    fn start(runtime: &Arc<Runtime>) -> std::io::Result<Self> {
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        let shared = runtime.clone();
        let thread = std::thread::Builder::new().name("actors".into()).spawn(move || {
            let runner = System::with_tokio_rt(move || shared);
            // The receiver is waiting below, so this cannot fail.
            let _ = sender.send(System::current());
            runner.run()
        })?;

        let system = receiver.recv().map_err(std::io::Error::other)?;
        System::set_current(system.clone());

        let shared = runtime.clone();
        let arbiter = Arbiter::with_tokio_rt(move || shared);
        arbiter.spawn(progress::respond("actors"));
        Ok(Self { system, arbiter, thread: Some(thread) })
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.arbiter.stop();
        self.system.stop();

        if let Some(thread) = self.thread.take() {
            // The result only confirms that the system stopped.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests;
