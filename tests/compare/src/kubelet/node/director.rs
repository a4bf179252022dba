//! The server that every stand-in connects to. It makes them act out their case, and records what they report.

use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use compare::{DIRECTOR_ADDRESS, Facts, Hello, Message, Order, receive, send};
use parking_lot::Mutex;

use super::Journals;
use super::journal::{Journal, Milestone};
use crate::kubelet::case::{Behavior, HOOKS, Role, containers};

/// How long hooks and exits take, so that a node that does not wait for them is caught.
const ACTION_TIME: Duration = Duration::from_millis(1000);

/// A node that does not wait for a postStart hook needs this long to start the next container on a busy machine.
const POST_START_TIME: Duration = Duration::from_secs(4);

pub(super) fn start(journals: Journals) -> Result<()> {
    let listener = TcpListener::bind(DIRECTOR_ADDRESS)?;

    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let journals = journals.clone();
            // An error means that the process was killed, which the pod's status shows.
            thread::spawn(move || serve(&stream, &journals));
        }
    });
    Ok(())
}

fn serve(stream: &TcpStream, journals: &Journals) -> Result<()> {
    let mut reader = BufReader::new(stream);
    let hello: Hello = receive(&mut reader)?;
    let (case, container) = hello.id.split_once('/').context("invalid ID")?;

    let journal = journals.lock().get(case).cloned().context("the case has finished")?;
    let behavior = journal.lock().case.behaviors.get(container).cloned().unwrap_or_default();
    let session = Session { journal: &journal, container, behavior, reader };

    match hello.call {
        Some(field) => session.direct_call(&field, hello.facts),
        None => session.direct_main(hello.created),
    }
}

/// The connection of one process or HTTP request.
struct Session<'a> {
    journal: &'a Mutex<Journal>,
    container: &'a str,
    behavior: Behavior,
    reader: BufReader<&'a TcpStream>,
}

impl Session<'_> {
    fn direct_call(mut self, field: &str, view: Facts) -> Result<()> {
        let is_hook = HOOKS.contains(&field);
        let mut journal = self.journal.lock();
        let inside = journal.inside(self.container);
        inside.call_views.insert(field.to_owned(), view);

        let count = inside.call_counts.entry(field.to_owned()).or_default();
        *count += 1;
        let is_early = self.behavior.failures.get(field).is_some_and(|failures| *count <= *failures);
        let fails = is_early || inside.failing_probe.as_deref() == Some(field);

        if is_hook || inside.probed.insert(field.to_owned()) {
            journal.record(self.container, Milestone::Called(field.to_owned()));
        }
        drop(journal);

        if self.behavior.hangs_in.as_deref() == Some(field) {
            self.reader.fill_buf()?;
            return Ok(());
        }
        if is_hook && !self.survives(if field == "postStart" { POST_START_TIME } else { ACTION_TIME })? {
            return Ok(());
        }

        if is_hook || (field == "startupProbe" && !fails) {
            self.journal.lock().record(self.container, Milestone::Returned(field.to_owned()));
        }
        Ok(send(*self.reader.get_ref(), &Order::Exit(fails.into()))?)
    }

    /// Waits, and returns false as soon as the connection closes. A further message ends the wait early.
    fn survives(&mut self, time: Duration) -> Result<bool> {
        self.reader.get_ref().set_read_timeout(Some(time))?;
        let is_closed = self.reader.fill_buf().is_ok_and(<[u8]>::is_empty);
        self.reader.get_ref().set_read_timeout(None)?;
        Ok(!is_closed)
    }

    fn direct_main(mut self, created: u64) -> Result<()> {
        let (run, mut exit_code) = self.begin_run(created)?;

        while let Ok(message) = receive(&mut self.reader) {
            let mut journal = self.journal.lock();
            match message {
                Message::View(view) => {
                    let inside = journal.inside(self.container);
                    inside.view = view;
                    inside.awaits_view = false;
                }
                Message::Signal(name) => {
                    journal.record(self.container, Milestone::Signaled(name));
                    journal.inside(self.container).is_exiting = true;
                    exit_code = (!self.behavior.ignores_signals).then_some(self.behavior.code_on_signal);
                }
            }
            drop(journal);

            if let Some(code) = exit_code.take()
                && self.survives(ACTION_TIME)?
            {
                self.journal.lock().exit(self.container, code);
            }
        }

        let mut journal = self.journal.lock();
        if journal.inside(self.container).runs == run {
            journal.on_exit(self.container, Milestone::Killed);
        }
        Ok(())
    }

    /// Returns the number of the run, from 1, and its exit code if it exits by itself.
    fn begin_run(&self, created: u64) -> Result<(usize, Option<i32>)> {
        let mut journal = self.journal.lock();
        journal.record(self.container, Milestone::Started);

        let container = containers(&journal.pod).into_iter().find(|container| container.name == self.container);
        let default_code = container.filter(|container| container.role == Role::Init).map(|_| 0);
        let ports = container.map(|container| container.served_ports()).unwrap_or_default();

        let inside = journal.inside(self.container);
        let exit_code = self.behavior.exits.get(inside.runs).copied().or(default_code);
        inside.process = Some(self.reader.get_ref().try_clone()?);
        inside.runs += 1;
        inside.created.get_or_insert(created);
        inside.is_exiting = exit_code.is_some();

        ports.into_iter().for_each(|port| inside.order(&Order::Listen(port)));
        self.behavior.appends.iter().for_each(|path| inside.order(&Order::Append(path.clone())));
        inside.awaits_view = true;
        inside.order(&Order::Describe);

        Ok((inside.runs, exit_code))
    }
}
