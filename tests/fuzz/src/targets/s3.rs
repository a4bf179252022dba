//! The responses of an S3 server.

use std::io;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, header};
use volume_data::Store;
use volume_data::job::Job;
use volume_data::s3::{Account, Outage, S3, Transport, TransportError};

use super::{text, texts};
use crate::Target;

const ACCOUNT: Account<'static> = Account {
    endpoint: "http://s3.test",
    bucket: "b",
    virtual_host: false,
    region: "r",
    access_key_id: "a",
    secret_access_key: "s",
    session_token: None,
};

/// A server that responds only to the first request.
struct OneResponse(Mutex<Option<Response<Bytes>>>);

impl Transport for OneResponse {
    fn send(&self, _: Request<Bytes>, _: Duration) -> Result<Response<Bytes>, TransportError> {
        self.0.lock().ok().and_then(|mut response| response.take()).ok_or(TransportError::Cancelled)
    }
}

/// Returns a store whose server responds with `STATUS|CONTENT-RANGE|BODY`.
fn store(input: &str) -> Option<S3> {
    let (status, rest) = input.split_once('|')?;
    let (range, body) = rest.split_once('|')?;
    let head = Response::builder().status(status).header(header::CONTENT_RANGE, range);
    let response = head.body(body.to_owned().into()).ok()?;

    // A cancelled job does not wait to retry.
    let job = Job::default();
    job.cancel();

    S3::new(ACCOUNT, "", Outage::Brief, OneResponse(Mutex::new(Some(response))), job).ok()
}

/// Listings, errors and partial content.
pub(super) const RESPONSE: Target = Target {
    name: "S3 response",
    run: |bytes| {
        let input = text(bytes);
        if store(&input).is_some_and(|store| store.directories("a").is_ok()) {
            assert!(input.contains("ListBucketResult"), "only a listing is read as one");
        }

        let Some(store) = store(&input) else { return };
        match store.read("config", Some(2..5)) {
            Ok(content) => assert!(content.len() <= 3, "a read stays within its range"),
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::Other, "one response cannot prove a loss"),
        }
    },
    seeds: || {
        texts(&[
            "206|bytes 2-4/7|234",
            "404||<Error><Code>NoSuchKey</Code><Message>m</Message></Error>",
            "200||<?xml version='1.0'?><!DOCTYPE a><ListBucketResult xmlns='a'><IsTruncated>false</IsTruncated>\
             <Contents><Key>a&amp;/b</Key><Size>5</Size></Contents>\
             <CommonPrefixes><Prefix><![CDATA[a/]]></Prefix></CommonPrefixes></ListBucketResult>",
        ])
    },
};
