//! Converts errors to gRPC statuses.
//!
//! A client's retry policy (gRFC A6) looks only at the code, and may list any. The status of a write
//! that must not be repeated therefore carries a negative pushback, which overrides every policy.

use bytes::Bytes;
use hyper::HeaderMap;
use hyper::body::Frame;
use prost::Message as _;
use tonic::{Code, Status};

use crate::api::server::caller::CallError;
use crate::api::server::proto::{self, error::Kind};
use crate::core::types::error::{ErrorKind, Outcome};

/// Returns a status whose details contain the error as a [`proto::Error`].
pub(super) fn encode(failure: &CallError) -> Status {
    encode_with_outcome(failure, failure.error.outcome())
}

/// As [`encode`], for a write without a request id that the client's policy has repeated.
///
/// The connection of an earlier attempt may have broken after the write. A condition can then fail
/// because of that very write, so the client must not hear that nothing was written.
pub(super) fn encode_for_repetition(failure: CallError) -> Status {
    use ErrorKind::{AlreadyExists, Conflict, NotFound};
    let is_about_key = failure.error.detail("store").is_none();
    if !(is_about_key && matches!(failure.error.kind(), AlreadyExists | Conflict | NotFound)) {
        return encode(&failure);
    }
    let context = "an earlier attempt of this call may have written; send a request id to be sure";
    let failure = CallError { error: failure.error.context(context), is_retryable: false };
    encode_with_outcome(&failure, Some(Outcome::Unknown))
}

fn encode_with_outcome(failure: &CallError, outcome: Option<Outcome>) -> Status {
    let must_not_be_repeated = outcome == Some(Outcome::Unknown) && !failure.is_retryable;
    let (kind, code) = kind_and_code(failure.error.kind());
    let code = match failure.reason() {
        Some("unauthenticated") => Code::Unauthenticated,
        Some("compacted") => Code::OutOfRange,
        Some("unknown_compression") => Code::Unimplemented,
        // Clients retry the code `Unavailable`, but this call would fail forever.
        Some("forgotten") => Code::FailedPrecondition,
        _ => code,
    };
    let outcome = match outcome {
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
    let mut status = Status::with_details(code, error.message, status.encode_to_vec().into());
    if must_not_be_repeated {
        status.metadata_mut().insert("grpc-retry-pushback-ms", (-1).into());
    }
    status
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
