//! A watch as a stream of server-sent events.
//!
//! An `EventSource` reconnects when a stream ends, and gives up for good on any status but 200. For
//! such a client, a temporary error is therefore a stream that has only the event `error`. A permanent
//! error keeps its status, so that the client stops. Other clients always get the status.

use std::convert::Infallible;
use std::sync::Arc;

use futures_util::StreamExt as _;
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper::header::{CONTENT_TYPE, HeaderName};
use hyper::{Request, Response, StatusCode};
use tonic::body::Body;

use super::accept::Accept;
use super::{Call, Reply, error_response, is_read, output, response, with_header};
use crate::core::types::entry::Version;
use crate::core::types::error::{Error, ErrorKind};

const EVENTS: &str = "text/event-stream";
const LAST_EVENT_ID: &str = "last-event-id";

/// Time after which an `EventSource` reconnects, in milliseconds. It equals our `Retry-After`.
const RECONNECT_MS: u32 = 1_000;

/// Form in which the sender of a request needs its errors.
pub(in crate::api::server) enum ErrorFormat {
    Status,
    /// The sender asks for events by name, as every `EventSource` does.
    Event {
        last_id: Option<Version>,
    },
}

impl ErrorFormat {
    pub fn of<B>(request: &Request<B>) -> Self {
        // Such a path names a key if it has more segments.
        let segments =
            request.uri().path().strip_prefix("/v1/stores/").and_then(|it| it.split_once('/'));
        let is_event_source = is_read(request.method())
            && matches!(segments, Some((_, "changes")))
            && Accept::of(request.headers()).preference(EVENTS).is_some_and(|it| it.is_named);
        if !is_event_source {
            return Self::Status;
        }
        let last_id = request.headers().get(LAST_EVENT_ID).and_then(|id| id.to_str().ok());
        Self::Event { last_id: last_id.and_then(|id| Version::parse(id).ok()) }
    }

    pub fn response(&self, error: Error) -> Response<Body> {
        // A store that closes cancels its calls, but its node may start again.
        let is_temporary = error.retryable() || error.kind() == ErrorKind::Canceled;
        match self {
            Self::Event { last_id } if is_temporary => {
                // By the HTML standard, the first event of a stream erases the last id unless it has one.
                let id = last_id.map(|id| format!("id: {id}\n")).unwrap_or_default();
                let event = output::error_event(&error.into());
                stream(Body::new(format!("retry: {RECONNECT_MS}\n{id}{event}")))
            }
            _ => error_response(&error.into()),
        }
    }
}

impl Call<'_> {
    pub(super) async fn watch(&self, store: &str) -> Reply {
        let [prefix, after] = self.input.parameters(["prefix", "after"])?;
        let conditions = self.conditions()?;
        // A client that reconnects repeats its first URL, and adds the header.
        let starts = [self.input.header(LAST_EVENT_ID)?.unwrap_or_default(), after.text()?];
        let after = starts.into_iter().find(|start| !start.is_empty());
        let changes = match self.caller.watch(store, prefix.bytes, after).await {
            Ok(changes) => changes,
            Err(error) => return Ok(ErrorFormat::of(self.input.0).response(error)),
        };
        if let Some(answer) = conditions.answer_read(None) {
            return Ok(answer);
        }

        let budget = Arc::clone(self.budget);
        let events = changes.scan(false, move |has_failed, change| {
            let event = (!*has_failed).then(|| {
                let event = change.and_then(|change| output::event(&change, &budget));
                *has_failed = event.is_err();
                event.unwrap_or_else(|error| output::error_event(&error.into()).into())
            });
            std::future::ready(event.map(|event| Ok::<_, Infallible>(Frame::data(event))))
        });
        Ok(stream(Body::new(StreamBody::new(events))))
    }
}

fn stream(events: Body) -> Response<Body> {
    let response = with_header(response(StatusCode::OK, events), CONTENT_TYPE, EVENTS);
    // Without this header, nginx holds events back until its buffer is full.
    with_header(response, HeaderName::from_static("x-accel-buffering"), "no")
}
