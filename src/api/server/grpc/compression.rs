//! Decompresses the messages of requests. Responses are not compressed, which every client accepts.
//!
//! tonic could decompress, but only after the check of the schema, and outside the budget. Here,
//! each piece of the output counts against the size limit and the budget before the next is made.

use std::io::Read;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use futures_util::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::HeaderMap;
use hyper::body::{Frame, Incoming};
use tonic::{Status, body::Body};

use super::{PREFIX_BYTES, status, wire};
use crate::api::server::budget::Budget;
use crate::core::types::error::{Error, Result};

/// Value of the header `grpc-accept-encoding`.
pub(super) const ACCEPTED: &str = "identity,deflate,gzip";

/// Size of the pieces in which a message is decompressed.
const PIECE_BYTES: usize = 8 << 10;

/// Algorithm for those messages of a call that are marked as compressed.
#[derive(Clone, Copy)]
pub(super) enum Encoding {
    Identity,
    /// The format of zlib, RFC 1950.
    Deflate,
    Gzip,
}

impl Encoding {
    /// Removes the encoding from the headers of a call, so that tonic sees an uncompressed one.
    pub fn take_from(headers: &mut HeaderMap) -> Result<Self> {
        match headers.remove("grpc-encoding").as_ref().map(|name| name.as_bytes()) {
            None | Some(b"identity") => Ok(Self::Identity),
            Some(b"deflate") => Ok(Self::Deflate),
            Some(b"gzip") => Ok(Self::Gzip),
            Some(_) => Err(Error::invalid("unknown compression; use gzip, deflate or none")
                .with_detail("reason", "unknown_compression")),
        }
    }

    /// Returns a message with its prefix, uncompressed and no larger than `limit`.
    pub fn decompress(self, framed: Bytes, limit: usize, budget: &Arc<Budget>) -> Result<Bytes> {
        let (is_compressed, mut input) = match framed.split_first_chunk() {
            Some((&[flag @ (0 | 1), a, b, c, d], message))
                if u32::from_be_bytes([a, b, c, d]) as usize == message.len() =>
            {
                (flag == 1, message)
            }
            _ => return Err(Error::invalid("the request is not exactly one gRPC message")),
        };
        if !is_compressed {
            return Ok(framed);
        }
        let mut decoder: Box<dyn Read> = match self {
            Self::Identity => {
                return Err(Error::invalid("the request is compressed, but has no grpc-encoding"));
            }
            Self::Deflate => Box::new(ZlibDecoder::new(&mut input)),
            Self::Gzip => Box::new(MultiGzDecoder::new(&mut input)),
        };
        let output = wire::frame(budget.buffer(), |output| {
            let mut piece = [0; PIECE_BYTES];
            loop {
                let read = decoder.read(&mut piece);
                match read
                    .map_err(|error| Error::invalid(format!("broken compression: {error}")))?
                {
                    0 => return Ok(()),
                    bytes if output.len() + bytes > limit => return Err(too_large(limit)),
                    bytes => output.append(&piece[..bytes])?,
                }
            }
        })?;
        drop(decoder);
        if !input.is_empty() {
            return Err(Error::invalid("broken compression: bytes follow the end of the data"));
        }
        Ok(output)
    }

    /// Decompresses a stream of small messages, each as soon as it has arrived.
    ///
    /// tonic takes one message at a time, and the reservation of the call covers it.
    pub fn decompress_stream(self, body: Incoming, limit: usize, budget: Arc<Budget>) -> Body {
        let next = move |(mut body, mut unread, budget): (Incoming, BytesMut, Arc<Budget>)| async move {
            let Some(framed) = next_message(&mut body, &mut unread, limit).await? else {
                return Ok(None);
            };
            let message = self.decompress(framed, limit, &budget)?;
            Ok::<_, Error>(Some((Frame::data(message), (body, unread, budget))))
        };
        let messages = StreamBody::new(stream::try_unfold((body, BytesMut::new(), budget), next));
        Body::new(messages.map_err(|error| -> Status { status::encode(&error.into()) }))
    }
}

/// Returns the next message with its prefix, or None at the end. `unread` keeps what follows it.
async fn next_message(
    body: &mut Incoming,
    unread: &mut BytesMut,
    limit: usize,
) -> Result<Option<Bytes>> {
    loop {
        if let Some(&[_, a, b, c, d]) = unread.first_chunk() {
            let size = (u32::from_be_bytes([a, b, c, d]) as usize).saturating_add(PREFIX_BYTES);
            if size > limit {
                return Err(too_large(limit));
            }
            if size <= unread.len() {
                return Ok(Some(unread.split_to(size).freeze()));
            }
        }
        match body.frame().await {
            Some(Ok(frame)) => unread.extend_from_slice(&frame.into_data().unwrap_or_default()),
            Some(Err(error)) => return Err(Error::invalid(format!("broken body: {error}"))),
            None if unread.is_empty() => return Ok(None),
            None => return Err(Error::invalid("the request ends within a gRPC message")),
        }
    }
}

fn too_large(limit: usize) -> Error {
    Error::invalid(format!("the request has more than {limit} bytes without compression"))
        .with_detail("reason", "too_large")
        .with_detail("limit", limit)
}
