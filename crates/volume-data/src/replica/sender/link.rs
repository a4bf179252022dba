//! The sender's connection to the receiver.
//!
//! All of its errors have the kind `Other`, so that a network timeout is not taken for a pause that may be retried.

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::time::{Duration, Instant};

use crate::entry::{read_frame, write_frame};
use crate::job::Job;
use crate::replica::ReceiverError;
use crate::replica::protocol::{BUFFER_BYTES, Reply, Request, unexpected};

pub(super) struct Link<'a>(BufWriter<Streams<'a>>);

struct Streams<'a> {
    from: BufReader<&'a mut dyn Read>,
    to: &'a mut dyn Write,
    job: &'a Job,
    is_throttled: bool,
    waited: Duration,
}

impl<'a> Link<'a> {
    pub(super) fn new(from: &'a mut dyn Read, to: &'a mut dyn Write, job: &'a Job) -> Self {
        let streams = Streams { from: BufReader::new(from), to, job, is_throttled: true, waited: Duration::ZERO };
        Self(BufWriter::with_capacity(BUFFER_BYTES, streams))
    }

    pub(super) fn output(&mut self) -> &mut dyn Write {
        &mut self.0
    }

    pub(super) fn set_throttled(&mut self, is_throttled: bool) {
        self.0.get_mut().is_throttled = is_throttled;
    }

    /// Returns the total time that writes have waited for the network and the rate limit.
    pub(super) fn waited(&self) -> Duration {
        self.0.get_ref().waited
    }

    pub(super) fn send(&mut self, request: &Request) -> io::Result<()> {
        write_frame(&mut self.0, request)
    }

    pub(super) fn reply(&mut self) -> io::Result<Reply> {
        self.0.flush()?;

        match read_frame(&mut self.0.get_mut().from) {
            Ok(Reply::Failed(reason)) => Err(receiver_failed(&reason)),
            Ok(reply) => Ok(reply),
            Err(error) => Err(ReceiverError::wrap(format!("the receiving node did not reply: {error}"))),
        }
    }

    /// Sends the last request of a round, and waits for its confirmation.
    pub(super) fn finish(&mut self, request: &Request) -> io::Result<()> {
        self.send(request)?;
        if matches!(self.reply()?, Reply::Done) { Ok(()) } else { Err(unexpected()) }
    }
}

impl Streams<'_> {
    /// A receiver that fails reports why and then stops reading. Returns its reason instead of the write error.
    fn explain(&mut self, error: &io::Error) -> io::Error {
        if error.kind() != io::ErrorKind::Other
            && let Ok(Reply::Failed(reason)) = read_frame(&mut self.from)
        {
            return receiver_failed(&reason);
        }

        ReceiverError::wrap(format!("sending to the receiving node: {error}"))
    }
}

impl Write for Streams<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let started = Instant::now();
        if self.is_throttled {
            self.job.throttle(bytes.len())?;
        }

        self.to.write_all(bytes).map_err(|error| self.explain(&error))?;
        self.waited += started.elapsed();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.job.check()?;
        self.to.flush().map_err(|error| self.explain(&error))
    }
}

fn receiver_failed(reason: &str) -> io::Error {
    ReceiverError::wrap(format!("the receiving node failed: {reason}"))
}
