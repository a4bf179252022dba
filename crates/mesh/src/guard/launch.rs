//! The control process's side: starts the guard, and replaces it if it exits or hangs.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::sync::Arc;
use std::{io, thread};

use actors::Config;
use parking_lot::Mutex;
use progress::{HeartbeatFile, PERIOD, Role};
use tracing::warn;

use super::process::{SETTINGS_VARIABLE, SUBCOMMAND, Settings};
use super::watcher::{Watcher, stays_open};

/// Keeps a guard running. Drop it before a deliberate stop, so that the node is never started again.
pub(crate) struct Guard(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    child: Option<Child>,
    is_dismissed: bool,
}

impl Guard {
    /// Starts the heartbeats of the control process, and its guard.
    pub(crate) fn start(config: &Config) -> io::Result<Self> {
        // The state directory belongs to the machine's one node that runs pods.
        let file =
            if config.pods { HeartbeatFile::in_directory(&config.state_dir) } else { HeartbeatFile::in_memory() };
        let file = progress::start(file?, Role::Control)?;

        let settings = serde_json::to_string(&Settings::of_this_process(config)?)?;
        let watcher = Watcher::new(file, config.chaos_hooks.clone());
        let state = Arc::new(Mutex::default());

        let shared = state.clone();
        thread::Builder::new().name("guard".into()).spawn(move || supervise(&shared, &settings, watcher))?;
        Ok(Self(state))
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.is_dismissed = true;
        state.end_child();
    }
}

impl State {
    /// Returns the link to a new guard, or `None` if none is needed any more.
    fn spawn(&mut self, settings: &str) -> io::Result<Option<UnixStream>> {
        if self.is_dismissed {
            return Ok(None);
        }

        // The guard stays in this process group, so that Ctrl-Z suspends both processes.
        let (ours, theirs) = UnixStream::pair()?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0("mesh").arg(SUBCOMMAND).env(SETTINGS_VARIABLE, settings).stdin(OwnedFd::from(theirs));
        progress::share_with(&mut command);

        self.child = Some(command.spawn()?);
        Ok(Some(ours))
    }

    fn end_child(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}

/// Starts the guard process, watches it, and starts it again whenever it exits, until [`Guard`] is dropped.
fn supervise(state: &Mutex<State>, settings: &str, mut watcher: Watcher<'_>) {
    loop {
        // In the `match` itself, the lock would be held until the guard exits, and dropping `Guard` would wait for it.
        let spawned = state.lock().spawn(settings);
        match spawned {
            Ok(Some(link)) => watch_until_exit(&link, &mut watcher),
            Ok(None) => return,
            Err(error) => warn!(%error, "failed to start the guard process; retrying"),
        }

        state.lock().end_child();
        thread::sleep(PERIOD);
    }
}

fn watch_until_exit(link: &UnixStream, watcher: &mut Watcher<'_>) {
    while stays_open(link, PERIOD) {
        for guard in watcher.find_hung(|process| process.role == Role::Guard) {
            watcher.kill(guard);
        }
    }
}
