//! Converts errors to gRPC statuses.

use bytes::Bytes;
use hyper::HeaderMap;
use hyper::body::Frame;
use prost::Message as _;
use tonic::{Code, Status};

use crate::error::{ErrorKind, Outcome};
use crate::server::caller::CallError;
use crate::server::proto::{self, error::Kind};

/// Returns a status whose details contain the error as a [`proto::Error`].
pub(super) fn encode(failure: &CallError) -> Status {
    let (kind, code) = kind_and_code(failure.error.kind());
    let code = match failure.reason() {
        Some("unauthenticated") => Code::Unauthenticated,
        Some("compacted") => Code::OutOfRange,
        // Clients retry the code `Unavailable`, but this call would fail forever.
        Some("forgotten") => Code::FailedPrecondition,
        _ => code,
    };
    let outcome = match failure.error.outcome() {
        None => proto::error::Outcome::Unspecified,
        Some(Outcome::None) => proto::error::Outcome::None,
        Some(Outcome::Unknown) => proto::error::Outcome::Unknown,
    };
    let error = proto::Error {
        kind: kind.into(),
        message: failure.message(),
        outcome: outcome.into(),
        retryable: failure.is_retryable,
        details: failure
            .details()
            .map(|(name, value)| (name.to_owned(), (&value).into()))
            .collect(),
    };

    let type_url = "type.googleapis.com/plimsoll.v1.Error".to_owned();
    let details = vec![prost_types::Any { type_url, value: error.encode_to_vec() }];
    let status = tonic_types::Status { code: code.into(), message: error.message.clone(), details };
    Status::with_details(code, error.message, status.encode_to_vec().into())
}

/// Returns the frame that ends a response with a status.
pub(super) fn trailers(status: &Status) -> Frame<Bytes> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).expect("tonic escapes the message and the details");
    Frame::trailers(trailers)
}

const fn kind_and_code(kind: ErrorKind) -> (Kind, Code) {
    match kind {
        ErrorKind::NotFound => (Kind::NotFound, Code::NotFound),
        ErrorKind::AlreadyExists => (Kind::AlreadyExists, Code::AlreadyExists),
        ErrorKind::Invalid => (Kind::Invalid, Code::InvalidArgument),
        ErrorKind::PermissionDenied => (Kind::PermissionDenied, Code::PermissionDenied),
        ErrorKind::Unavailable => (Kind::Unavailable, Code::Unavailable),
        ErrorKind::Internal => (Kind::Internal, Code::Internal),
        ErrorKind::Canceled => (Kind::Canceled, Code::Cancelled),
        ErrorKind::Conflict => (Kind::Conflict, Code::Aborted),
        ErrorKind::Timeout => (Kind::Timeout, Code::DeadlineExceeded),
        ErrorKind::RateLimited => (Kind::RateLimited, Code::ResourceExhausted),
        ErrorKind::Unknown => (Kind::Unspecified, Code::Unknown),
    }
}
