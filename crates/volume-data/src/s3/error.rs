//! Classifies failures, and names their likely fix.

use std::{fmt, io};

use bytes::Bytes;
use http::{Response, StatusCode};

use super::transport::TransportError;

const CHECK_ENDPOINT: &str = "check that the URL is an S3 endpoint";

const CHECK_URL_STYLE: &str = "set s3-virtual-host (for `mesh restore`, AWS_VIRTUAL_HOSTED_STYLE_REQUEST) \
                               to true if the URL's host name starts with the bucket";

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("cannot build the S3 request: {0}")]
    Request(#[from] http::Error),
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error("the S3 server's response was cut short")]
    CutShort,
    #[error("the S3 server sent a part of an object that was not requested")]
    WrongRange,
    #[error("the S3 server sent an invalid listing: {CHECK_ENDPOINT}, and {CHECK_URL_STYLE}")]
    NotAListing,
    #[error("the S3 server sent an invalid listing: {:.200}", .0.to_string())]
    InvalidListing(quick_xml::DeError),
    #[error("the S3 server sent an invalid listing: an object has no size")]
    MissingSize,
    #[error("the S3 server sent a partial listing without a continuation token: it must support ListObjectsV2")]
    MissingToken,
    #[error("the S3 server's listing has more than {0} pages")]
    TooManyPages(usize),
}

/// Determines whether a failed request is repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    Permanent,
    /// The server or the network is down or overloaded.
    Unavailable,
    /// The upload did not match its checksum.
    Damaged,
    /// Something other than S3 responded. Either the URL is wrong, or a gateway has lost its route to the server.
    NotS3,
}

impl Error {
    pub(super) fn class(&self) -> Class {
        match self {
            Self::Transport(TransportError::Network(_)) | Self::CutShort => Class::Unavailable,
            Self::Rejected(rejection) => rejection.class(),
            _ => Class::Permanent,
        }
    }
}

impl From<Error> for io::Error {
    /// Never keeps the cause's kind. Callers read `NotFound` as a missing file and `InvalidData` as a damaged one.
    fn from(error: Error) -> Self {
        Self::other(error)
    }
}

/// An error response.
#[derive(Debug, thiserror::Error)]
pub(super) struct Rejection {
    status: StatusCode,
    /// S3's error code. It is empty if the body has none.
    code: String,
    message: String,
    bucket: String,
}

impl Rejection {
    pub(super) fn new(response: &Response<Bytes>, bucket: &str) -> Self {
        // The body need not be well-formed, because any proxy on the path can write it.
        let body = String::from_utf8_lossy(response.body());
        let element = |tag: &str| {
            let (_, after_tag) = body.split_once(tag)?;
            let (text, _) = after_tag.split_once('<')?;
            Some(text)
        };

        Self {
            status: response.status(),
            code: format!("{:.60}", element("<Code>").unwrap_or_default()),
            message: format!("{:.200}", element("<Message>").unwrap_or_default()),
            bucket: bucket.to_owned(),
        }
    }

    pub(super) fn is_missing_object(&self) -> bool {
        self.status == StatusCode::NOT_FOUND && self.code == "NoSuchKey"
    }

    pub(super) fn is_past_end(&self) -> bool {
        self.status == StatusCode::RANGE_NOT_SATISFIABLE
    }

    fn is_storage_full(&self) -> bool {
        self.status == StatusCode::INSUFFICIENT_STORAGE || matches!(&*self.code, "QuotaExceeded" | "XMinioStorageFull")
    }

    fn class(&self) -> Class {
        if self.is_storage_full() {
            return Class::Permanent;
        }

        match (self.status.as_u16(), self.code.as_str()) {
            (_, "BadDigest" | "InvalidDigest") => Class::Damaged,
            // These codes can come with the status 400 or 409.
            (_, "RequestTimeout" | "IncompleteBody" | "OperationAborted" | "SlowDown") => Class::Unavailable,
            // The server lacks a feature.
            (501 | 505, _) => Class::Permanent,
            (408 | 429 | 499..=599, _) => Class::Unavailable,
            (404, "") => Class::NotS3,
            _ => Class::Permanent,
        }
    }

    fn advice(&self) -> String {
        let bucket = &self.bucket;
        if self.is_storage_full() {
            return "the storage is full".into();
        }

        match self.class() {
            Class::Damaged => return "the upload was damaged in transit; check the network and any proxy".into(),
            Class::Unavailable => return "the server is unavailable; see the server's log".into(),
            Class::Permanent | Class::NotS3 => {}
        }

        match (self.status.as_u16(), self.code.as_str()) {
            (_, "NoSuchBucket") => format!("bucket {bucket:?} does not exist; create it"),
            // Only a listing reports this code to the user.
            (_, "NoSuchKey") => format!("check that bucket {bucket:?} exists, and {CHECK_URL_STYLE}"),
            (_, "RequestTimeTooSkewed" | "RequestNotReadyYet") => "check this node's clock".into(),
            (_, "AccessDenied") if self.message == "Request has expired" => "check this node's clock".into(),
            (_, "ExpiredToken" | "InvalidToken" | "InvalidTokenId" | "TokenRefreshRequired") => {
                "the session token is invalid or has expired; replace it and its keys".into()
            }
            (301 | 307, _) | (_, "AuthorizationQueryParametersError") => "check the URL and the region".into(),
            (401 | 403, _) => {
                format!("check the access key, the secret key and their permissions for bucket {bucket:?}")
            }
            (_, "") => CHECK_ENDPOINT.into(),
            _ => "see the server's log".into(),
        }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the S3 server responded with {}", self.status)?;
        if !self.code.is_empty() {
            write!(f, " ({}: {})", self.code, self.message)?;
        }

        write!(f, ": {}", self.advice())
    }
}
