//! Stores repositories in an S3 bucket (ADR 115).

mod error;
mod request;
mod response;
mod retry;
#[cfg(test)]
mod tests;
mod transport;

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use http::Response;

use self::error::{Error, Rejection};
pub use self::request::Account;
use self::request::{Listing, Operation, Signer};
use self::response::Page;
use self::retry::Retrier;
pub use self::retry::{Clock, Outage};
pub use self::transport::{Transport, TransportError};
use crate::store::{Store, is_repository_path};

/// Maximum pages of 1,000 objects in a listing, which is 80 TiB of packs.
const PAGES_MAX: usize = 10_000;

/// The objects below a prefix of a bucket.
pub struct S3 {
    signer: Signer,
    /// Empty, or ends with a slash.
    prefix: String,
    transport: Box<dyn Transport>,
    retrier: Retrier,
    is_bucket_confirmed: AtomicBool,
}

impl S3 {
    /// Creates a client for the directory `prefix`, which may be empty. No request is sent yet.
    ///
    /// # Errors
    /// Fails if the endpoint and the bucket do not form an HTTP URL.
    pub fn new(
        account: Account<'_>,
        prefix: &str,
        outage: Outage,
        transport: impl Transport,
        clock: impl Clock,
    ) -> io::Result<Self> {
        let prefix = match prefix.trim_matches('/') {
            "" => String::new(),
            directory => format!("{directory}/"),
        };

        Ok(Self {
            signer: Signer::new(account)?,
            prefix,
            transport: Box::new(transport),
            retrier: Retrier::new(outage, clock),
            is_bucket_confirmed: AtomicBool::new(false),
        })
    }

    /// Returns the sorted paths of the directories whose path starts with `start`, without their subdirectories.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub fn directories(&self, start: &str) -> io::Result<Vec<String>> {
        let prefix = self.key(start);
        let listing = Listing { prefix: &prefix, delimiter: Some("/"), ..Listing::default() };

        let mut directories = BTreeSet::new();
        self.visit_pages(listing, |page| {
            let groups = page.common_prefixes.iter().map(|group| &group.prefix);
            // A server that ignores the delimiter lists every object instead.
            let keys = page.contents.iter().map(|object| &object.key);

            for key in groups.chain(keys) {
                if let Some(rest) = key.strip_prefix(&prefix)
                    && let Some((end, _)) = rest.split_once('/')
                {
                    directories.insert(format!("{start}{end}"));
                }
            }
            Ok(())
        })?;

        Ok(directories.into_iter().collect())
    }

    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }

    /// Makes one attempt, with a fresh signature.
    fn send(&self, operation: Operation<'_>) -> Result<Response<Bytes>, Error> {
        let request = self.signer.sign(operation)?;
        let response = self.transport.send(request, self.retrier.response_timeout())?;
        if !response.status().is_success() {
            return Err(Rejection::new(&response, self.signer.bucket_name()).into());
        }

        Ok(response)
    }

    fn fetch_page(&self, listing: Listing<'_>) -> Result<Page, Error> {
        let response = self.send(Operation::List(listing))?;
        let page = match Page::parse(response.body()) {
            // Only an earlier listing proves that the URL is right. Reading objects also works in the wrong URL style.
            Err(Error::NotAListing) if self.is_bucket_confirmed.load(Ordering::Relaxed) => return Err(Error::CutShort),
            page => page?,
        };

        self.is_bucket_confirmed.store(true, Ordering::Relaxed);
        Ok(page)
    }

    fn visit_pages(&self, first: Listing<'_>, mut visit: impl FnMut(&Page) -> Result<(), Error>) -> Result<(), Error> {
        let mut token = None;
        for _ in 0..PAGES_MAX {
            let listing = Listing { continuation_token: token.as_deref(), ..first };
            let page = self.retrier.run(|_| self.fetch_page(listing))?;
            visit(&page)?;

            token = page.into_next_token()?;
            if token.is_none() {
                return Ok(());
            }
        }

        Err(Error::TooManyPages(PAGES_MAX))
    }

    /// Checks with one small request that the server, the bucket and the credentials work.
    fn probe(&self) -> Result<(), Error> {
        let prefix = self.key("keys/");
        self.fetch_page(Listing { prefix: &prefix, max_keys: Some("1"), ..Listing::default() }).map(drop)
    }

    /// Checks that `NoSuchKey` can be believed. A server also sends it if it reads the bucket's name as part of the key.
    fn confirm_bucket(&self) -> Result<(), Error> {
        if self.is_bucket_confirmed.load(Ordering::Relaxed) {
            return Ok(());
        }

        self.retrier.run(|_| self.probe())
    }
}

impl Store for S3 {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        let prefix = self.key(&format!("{directory}/"));

        let mut files = Vec::new();
        self.visit_pages(Listing { prefix: &prefix, ..Listing::default() }, |page| {
            for object in &page.contents {
                if let Some(path) = object.key.strip_prefix(&self.prefix)
                    && is_repository_path(path)
                {
                    files.push((path.to_owned(), object.size.ok_or(Error::MissingSize)?));
                }
            }
            Ok(())
        })?;

        Ok(files)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let key = self.key(path);
        let range = range.as_ref();
        let result = self.retrier.run(|_| {
            let response = self.send(Operation::Get { key: &key, range })?;
            response::content(response, range)
        });

        match result {
            Err(Error::Rejected(rejection)) if rejection.is_missing_object() => {
                self.confirm_bucket()?;
                Err(io::Error::new(io::ErrorKind::NotFound, "the object does not exist"))
            }
            Err(Error::Rejected(rejection)) if range.is_some() && rejection.is_past_end() => Ok(Bytes::new()),
            result => Ok(result?),
        }
    }

    fn write(&self, path: &str, content: Bytes) -> io::Result<()> {
        let key = self.key(path);
        self.retrier.run(|failures| {
            // A gateway may read a whole pack before it reports that the server is still down. A server that rejects
            // the credentials may instead close the connection in mid-upload, which looks like an outage.
            if failures > 0 {
                self.probe()?;
            }

            self.send(Operation::Put { key: &key, content: &content })
        })?;

        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let key = self.key(path);
        match self.retrier.run(|_| self.send(Operation::Delete { key: &key })) {
            Ok(_) => Ok(()),
            Err(Error::Rejected(rejection)) if rejection.is_missing_object() => Ok(self.confirm_bucket()?),
            Err(error) => Err(error.into()),
        }
    }
}
