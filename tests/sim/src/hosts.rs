//! Runs hosts in virtual time, in steps, one after another on one thread.
//!
//! Each host is its own Tokio runtime, whose paused clock advances to the next timer when all its tasks wait. So each
//! can have its own clock skew, and all its tasks stop when it crashes.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::trace;
use crate::wire::Wire;

/// Virtual time per step. It is the network's resolution, and each step has a fixed cost.
const STEP: Duration = Duration::from_millis(8);

/// The program that a host runs from power-on.
type HostMain<'a> = Box<dyn Fn(u64) -> BoxFuture<'static, io::Result<()>> + 'a>;

/// The hosts of a run and the network between them.
pub(crate) struct Hosts<'a> {
    pub(crate) wire: Wire,
    host_main: HostMain<'a>,
    /// `None` if the host is powered off.
    hosts: BTreeMap<u64, Option<Host>>,
    elapsed: Duration,
}

struct Host {
    runtime: Runtime,
    main_task: Option<JoinHandle<io::Result<()>>>,
}

impl<'a> Hosts<'a> {
    /// Creates an empty set of hosts.
    pub(crate) fn new(wire: Wire, host_main: impl Fn(u64) -> BoxFuture<'static, io::Result<()>> + 'a) -> Self {
        Self { wire, host_main: Box::new(host_main), hosts: BTreeMap::new(), elapsed: Duration::ZERO }
    }

    /// Returns the virtual time since the start.
    pub(crate) fn elapsed(&self) -> Duration {
        self.elapsed
    }

    /// Powers a host on, restarting it if it was running.
    ///
    /// # Errors
    /// Fails if a runtime cannot be built.
    pub(crate) fn start(&mut self, host: u64) -> io::Result<()> {
        self.stop(host);

        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build()?;
        let main_task = Some(runtime.spawn((self.host_main)(host)));
        self.hosts.insert(host, Some(Host { runtime, main_task }));
        Ok(())
    }

    /// Stops everything that runs on a host.
    pub(crate) fn stop(&mut self, host: u64) {
        self.hosts.insert(host, None);
    }

    /// Advances virtual time by one step, including for hosts that are off.
    ///
    /// # Errors
    /// Returns the error or panic of a host's program that exited, once.
    pub(crate) fn step(&mut self) -> Result<(), String> {
        self.elapsed += STEP;
        self.wire.tick(self.elapsed);
        trace::at(self.elapsed);

        let mut ended = Ok(());
        for (number, host) in &mut self.hosts {
            // Data for a powered-off host is retransmitted until it is back, and then rejected.
            let Some(host) = host else { continue };
            let arrived = self.wire.arrived(*number);
            host.runtime.block_on(async {
                for (from, packet) in arrived {
                    self.wire.deliver(*number, from, packet);
                }
                sleep(STEP).await;
            });

            if let Err(why) = host.ended() {
                ended = Err(format!("host {number}: {why}"));
            }
        }

        ended
    }
}

impl Host {
    fn ended(&mut self) -> Result<(), String> {
        match self
            .main_task
            .take_if(|main_task| main_task.is_finished())
            .map(|main_task| self.runtime.block_on(main_task))
        {
            None | Some(Ok(Ok(()))) => Ok(()),
            Some(Ok(Err(error))) => Err(error.to_string()),
            Some(Err(panic)) => Err(panic.to_string()),
        }
    }
}
