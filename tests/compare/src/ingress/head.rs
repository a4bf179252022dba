//! Reads the head of an HTTP/1 message. It accepts anything, so that it shows exactly what a proxy sent.

use std::io::{self, BufRead, Read};

/// Far more bytes than any generated message has in a line.
const LINE_MAX: u64 = 64 << 10;

pub(crate) struct Head {
    pub(crate) first_line: String,
    headers: Vec<(String, String)>,
}

impl Head {
    pub(crate) fn read(stream: &mut impl BufRead) -> io::Result<Self> {
        let first_line = read_line(stream)?;

        let mut headers = Vec::new();
        while let Some((name, value)) = read_line(stream)?.split_once(':') {
            headers.push((name.to_ascii_lowercase(), value.trim().to_owned()));
        }

        Ok(Self { first_line, headers })
    }

    /// Returns all values of a header, joined with commas.
    pub(crate) fn get(&self, wanted: &str) -> Option<String> {
        let values = self.headers.iter().filter(|(name, _)| name == wanted).map(|(_, value)| value.clone());
        values.reduce(|joined, value| format!("{joined},{value}"))
    }
}

fn read_line(stream: &mut impl BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    stream.by_ref().take(LINE_MAX).read_until(b'\n', &mut line)?;

    let line = line.strip_suffix(b"\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(String::from_utf8_lossy(line.strip_suffix(b"\r").unwrap_or(line)).into_owned())
}
