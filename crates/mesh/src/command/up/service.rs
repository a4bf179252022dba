//! `--service`: runs the node as a systemd service, now and at boot.
//!
//! The service itself creates or joins the cluster, so that the unit's settings apply. The command waits for the outcome,
//! and undoes its changes after a failure or an interruption.

mod settings;

use std::path::Path;
use std::time::Duration;

use actors::{Config, StartMode};
use admin_protocol::Request;
use admin_protocol::status::Status;
use anyhow::{Context, Result, anyhow, bail, ensure};
use cli_common::text::Output;
use membership_core::token::DEFAULT_TTL_SECONDS;
use node_base::data_dir::state::{MachineState, Transition};
use node_base::data_dir::{DataDir, waiting};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

use super::handoff::{CommandLock, Listener, Outcome, Outcomes};
use super::welcome::{MemberOrigin, Welcome};
use crate::cli::NodeArgs;
use crate::command::dataplane::OverlayMode;
use crate::systemd::{self, DATA_DIR, NODE_UNIT};

/// How long the unit's process may take to connect to this command.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// How often to check meanwhile that the process is still running.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long a start may take before the command says what it is waiting for.
const QUIET_PERIOD: Duration = Duration::from_secs(15);

/// How much longer a started node may take to become ready. A member without a quorum does not, and keeps running.
const READY_TIMEOUT: Duration = Duration::from_secs(45);

/// How long a node that has closed its admin socket may take to stop its pods and report why.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// What the command does to the service, and what it needs to undo that.
struct Change {
    lock: CommandLock,
    transition: Transition,
    edit: Option<settings::Edit>,
    was_enabled: bool,
    was_started: bool,
}

/// Starts the unit unless it already runs as requested, and prints the same message as `mesh up` or `mesh join`.
pub(super) fn run(config: &Config, mode: &StartMode, output: Output, args: &NodeArgs) -> Result<()> {
    check_machine(config, args)?;
    warn_about_variables()?;

    // This must come before a start, which is when systemd would change the owners.
    if let Err(error) = systemd::drop_in::update() {
        eprintln!("warning: {error:#}");
    }

    let change = Change {
        lock: CommandLock::acquire()?,
        transition: mode.plan(config, data_dir())?,
        edit: settings::Edit::plan(args)?,
        was_enabled: NODE_UNIT.is_enabled(),
        was_started: NODE_UNIT.is_started(),
    };

    let welcome = crate::command::cli_runtime()?.block_on(change.execute(mode))?;
    welcome.print(output)
}

fn data_dir() -> &'static Path {
    Path::new(DATA_DIR)
}

/// Fails unless this machine can run the node as a service with these settings.
fn check_machine(config: &Config, args: &NodeArgs) -> Result<()> {
    // The unit overrides `dataDir`, so an existing member's configuration may have one that never applied.
    let is_member = MachineState::is_member_at(data_dir());
    ensure!(
        config.data_dir == data_dir() || (is_member && args.data_dir.is_none()),
        "--service always uses the data directory {DATA_DIR}, not {}: omit --data-dir and dataDir. To use another \
         disk, mount it there",
        config.data_dir.display()
    );

    ensure!(systemd::manages(data_dir()), "--service needs systemd; omit it to run the node in the foreground");
    ensure!(
        NODE_UNIT.is_installed(),
        "--service needs {NODE_UNIT}, which is not installed; the packages provide it (see docs/install/packages.md)"
    );
    ensure!(nix::unistd::geteuid().is_root(), "--service needs root: run the command with sudo");

    if is_member
        && let Some(name) = &args.name
        && let Some(membership) = DataDir::open(data_dir())?.membership()?
    {
        ensure!(
            *name == membership.name,
            "this machine is already node {0}, and a member cannot be renamed: pass --name {0}, or run `mesh leave` first",
            membership.name
        );
    }
    Ok(())
}

fn warn_about_variables() -> Result<()> {
    let mut variables = crate::config::variables_in_use()?;
    if matches!(OverlayMode::from_environment(), Ok(Some(_))) {
        variables.push(OverlayMode::VARIABLE.to_owned());
    }

    for variable in variables {
        eprintln!("warning: the service does not inherit {variable}: set it in {}", settings::FILE);
    }
    Ok(())
}

impl Change {
    /// Starts the service, unless it already runs as requested. Undoes the changes after a failure or a signal.
    async fn execute(self, mode: &StartMode) -> Result<Welcome> {
        let is_join = matches!(mode, StartMode::Join { .. });

        if !NODE_UNIT.is_active() {
            super::ensure_not_running(data_dir()).await?;
        } else if self.transition == Transition::Resume
            && self.edit.is_none()
            && admin_socket::running(data_dir()).await?
        {
            self.enable()?;
            let origin = if is_join { MemberOrigin::Member } else { MemberOrigin::Running };
            return welcome(status(Duration::ZERO).await?, origin).await;
        }

        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let started = tokio::select! {
            biased;
            _ = interrupt.recv() => Err(anyhow!("interrupted")),
            _ = terminate.recv() => Err(anyhow!("terminated")),
            started = self.start(mode) => started,
        };

        let status = started.inspect_err(|_| match self.undo() {
            Ok(summary) => eprintln!("{summary}"),
            Err(error) => eprintln!("warning: failed to undo the changes to {NODE_UNIT}: {error:#}"),
        })?;

        let origin = match self.transition {
            Transition::Create => MemberOrigin::Bootstrapped,
            Transition::Join | Transition::ArchiveAndJoin => MemberOrigin::Joined,
            Transition::Resume if is_join => MemberOrigin::StartedMember,
            Transition::Resume => MemberOrigin::Resumed,
        };
        welcome(status, origin).await
    }

    fn enable(&self) -> Result<()> {
        if !self.was_enabled {
            NODE_UNIT.run("enable")?;
            eprintln!("enabled {NODE_UNIT}");
        }
        Ok(())
    }

    /// Saves the flags, enables and restarts the unit, tells the node how to start, and waits for it to become ready.
    async fn start(&self, mode: &StartMode) -> Result<Status> {
        NODE_UNIT.run("stop")?;

        // This comes before the unit is enabled, because the machine may lose power at any point from here on.
        if self.transition == Transition::Join {
            DataDir::open(data_dir())?.mark_joining()?;
        }
        if let Some(edit) = &self.edit {
            edit.apply()?;
            eprintln!("saved the flags in {}", settings::FILE);
        }
        self.enable()?;

        eprintln!("starting {NODE_UNIT}; follow its log with: journalctl -fu mesh");
        let listener = Listener::bind(&self.lock)?;
        start_unit()?;
        let mut outcomes = tokio::select! {
            outcomes = listener.hand_off(mode) => outcomes?,
            error = wait_for_silent_failure() => return Err(error),
        };

        wait_for_start(&mut outcomes).await?;
        match wait_until_ready().await {
            Ok(status) => Ok(status),
            // A removed node, for example, learns that only after its start.
            Err(error) => match timeout(EXIT_TIMEOUT, outcomes.next()).await {
                Ok(Some(Outcome::Failed(message))) => bail!(message),
                _ => Err(error),
            },
        }
    }

    /// Returns the service to how it was, as far as the machine's state allows, and describes the result.
    fn undo(&self) -> Result<String> {
        // The signal may be that of a reboot, and the other machines may need this one to create the cluster.
        if waiting::reason(data_dir()).is_some() {
            return Ok(format!("{NODE_UNIT} stays enabled, and keeps waiting for the cluster; see `mesh status`"));
        }

        // The state can change until the node has stopped.
        NODE_UNIT.run("stop")?;
        let state = MachineState::read(data_dir())?;

        if state == MachineState::Member && self.transition != Transition::Resume {
            start_unit()?;
            return Ok(format!("this machine has become a member, so {NODE_UNIT} stays enabled; see `mesh status`"));
        }

        if let Some(edit) = &self.edit {
            edit.revert()?;
            eprintln!("restored the previous flags");
        }

        let stays_enabled = self.was_enabled && state.has_node();
        if !stays_enabled {
            NODE_UNIT.run("disable")?;
        }

        if self.was_started && state.has_node() {
            start_unit()?;
            return Ok(format!("started {NODE_UNIT} again"));
        }
        Ok(format!("{NODE_UNIT} is stopped {}", if stays_enabled { "until the next boot" } else { "and disabled" }))
    }
}

fn start_unit() -> Result<()> {
    // The unit of an earlier release may have reached its start limit. This fails if the unit is not loaded.
    let _ = NODE_UNIT.run("reset-failed");
    NODE_UNIT.run("start")
}

/// Returns once the unit's process will not connect any more, for example because of an unknown flag.
async fn wait_for_silent_failure() -> anyhow::Error {
    let deadline = Instant::now() + CONNECT_TIMEOUT;

    while Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        if !NODE_UNIT.is_active() {
            return exit_error();
        }
    }
    anyhow!("{NODE_UNIT} does not respond; check with `systemctl cat mesh` that it runs this release, as root")
}

fn exit_error() -> anyhow::Error {
    anyhow!(
        "{NODE_UNIT} has exited. Its flags are in {}, and its log ends with:\n{}",
        settings::FILE,
        NODE_UNIT.recent_log()
    )
}

/// Waits until the node reports that it has started. There is no time limit: the node limits a join itself, and the
/// replay of a long log must not be cut short.
async fn wait_for_start(outcomes: &mut Outcomes) -> Result<()> {
    loop {
        match timeout(QUIET_PERIOD, outcomes.next()).await {
            Ok(Some(Outcome::Started)) => return Ok(()),
            Ok(Some(Outcome::Failed(message))) => bail!(message),
            Ok(None) => return Err(exit_error()),
            Err(_) => eprintln!("still starting: {}", NODE_UNIT.recent_log().lines().last().unwrap_or_default()),
        }
    }
}

async fn wait_until_ready() -> Result<Status> {
    let first = status(QUIET_PERIOD).await?;
    let Some(reason) = &first.why_not_ready else { return Ok(first) };

    eprintln!("waiting for the node to become ready: {reason}");
    status(READY_TIMEOUT).await
}

async fn status(wait: Duration) -> Result<Status> {
    admin_socket::call(data_dir(), &Request::Status { wait_seconds: Some(wait.as_secs()) }).await
}

async fn welcome(status: Status, origin: MemberOrigin) -> Result<Welcome> {
    if let Some(reason) = &status.why_not_ready {
        eprintln!("warning: the node is running, but is not ready ({reason}); see `mesh check`");
    }

    let mut join = None;
    if origin == MemberOrigin::Bootstrapped {
        let request = Request::CreateToken { ttl_seconds: DEFAULT_TTL_SECONDS, once: false };
        let created = admin_socket::call::<String>(data_dir(), &request).await;
        let line = created.context("the cluster was created, but no join token; run `mesh token create`")?;
        join = Some(format!("{line} --service"));
    }

    Ok(Welcome {
        name: status.name,
        origin,
        join,
        pods: status.dataplane.is_some(),
        data_dir_flag: String::new(),
        end: "The node runs in the background and starts at boot. Check it with `mesh status`.",
    })
}
