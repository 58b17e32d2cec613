//! Sends the messages of the method `Watch`.
//!
//! tonic would keep a buffer as large as the largest change for as long as the watch lasts. Here,
//! each message has a buffer of its own, which is freed when the message is sent.

use std::convert::Infallible;

use bytes::{BufMut as _, Bytes};
use futures_util::stream::{self, StreamExt as _};
use http_body_util::StreamBody;
use hyper::Response;
use hyper::body::Frame;
use hyper::header::CONTENT_TYPE;
use prost::Message as _;
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::{Request, Status, body::Body};

use super::{PREFIX_BYTES, status};
use crate::api::server::caller::Caller;
use crate::api::server::proto::{self, store_server::Store};

pub(super) const PATH: &str = "/plimsoll.v1.Store/Watch";

/// Responds to a call whose body has passed the check of the schema.
pub(super) async fn respond(caller: &Caller, body: Bytes) -> Response<Body> {
    let changes = match proto::WatchRequest::decode(body.slice(PREFIX_BYTES..)) {
        Ok(request) => Store::watch(caller, Request::new(request)).await,
        Err(error) => Err(Status::invalid_argument(error.to_string())),
    };
    let changes = match changes {
        Ok(changes) => changes.into_inner(),
        Err(status) => return status.into_http(),
    };

    // OK is the final status, unless an error comes first: hyper stops at the first trailers.
    let frames = changes.chain(stream::iter([Err(Status::ok(""))])).map(|change| match change {
        Ok(change) => Ok::<_, Infallible>(Frame::data(encode(&change))),
        Err(status) => Ok(status::trailers(&status)),
    });
    let mut response = Response::new(Body::new(StreamBody::new(frames)));
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

fn encode(change: &proto::Change) -> Bytes {
    let length = change.encoded_len();
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.put_u8(0);
    bytes.put_u32(length as u32);
    change.encode(&mut bytes).expect("a vector grows");
    bytes.into()
}
