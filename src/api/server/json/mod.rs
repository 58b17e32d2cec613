//! The stores as JSON over HTTP, with the semantics of RFC 9110. `openapi.json` describes each route.
//!
//! This file has the routes and the statuses of errors. The router drops the body of the response to
//! a `HEAD`, so each route answers it like a `GET`.

mod accept;
mod conditions;
mod documentation;
mod events;
mod input;
mod output;
mod read;
mod write;

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::ext::ReasonPhrase;
use hyper::header::{
    ACCEPT_ENCODING, ALLOW, CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue,
    RETRY_AFTER, VARY, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Method, Request, Response, StatusCode};
use serde_json::json;
use tonic::body::Body;

use super::budget::Budget;
use super::caller::{CallError, Caller, POSITION};
use crate::core::types::entry::{ListQuery, Version};
use crate::core::types::error::{Error, ErrorKind, Outcome};
use conditions::Conditions;
use input::{Input, percent_decoded};

pub(super) use documentation::documentation;
pub(super) use events::ErrorFormat;
pub(super) use input::is_put_of_bytes;

const JSON: &str = "application/json";
const BYTES: &str = "application/octet-stream";

/// Methods of a path that can only be read.
const READ_METHODS: &str = "GET, HEAD, OPTIONS";

/// Status for a write that may have happened, and that is not safe to repeat.
///
/// A 4xx would claim that nothing was written. curl, urllib3 and many proxies can repeat a `PUT`
/// after 500, 502, 503 and 504, and the other registered codes mean something else.
const OUTCOME_UNKNOWN: u16 = 520;

type Reply = Result<Response<Body>, CallError>;

/// Request to the JSON API, with the actor that has sent it.
struct Call<'a> {
    caller: &'a Caller,
    input: Input<'a>,
    budget: &'a Arc<Budget>,
}

pub(super) async fn respond(
    caller: &Caller,
    request: &Request<Bytes>,
    budget: &Arc<Budget>,
) -> Response<Body> {
    let call = Call { caller, input: Input(request), budget };
    call.route().await.unwrap_or_else(|error| error_response(&error))
}

impl Call<'_> {
    async fn route(&self) -> Reply {
        let method = self.input.0.method();
        // A key may contain slashes, so it is the whole rest of the path.
        let segments: Vec<_> = self.input.0.uri().path().splitn(6, '/').skip(1).collect();
        let (store, resource) = match segments[..] {
            ["v1", "status"] if is_read(method) => return self.status().await,
            ["v1", "status"] => return Ok(allowed_methods(method, READ_METHODS)),
            ["v1", "stores", store, ref resource @ ..] => (percent_decoded(store)?, resource),
            // `OPTIONS *` asks about the whole server.
            [] if method == Method::OPTIONS => {
                return Ok(allowed_methods(method, "GET, HEAD, PUT, DELETE, POST, OPTIONS"));
            }
            _ => return Err(unknown_path().into()),
        };
        match (method.as_str(), resource) {
            ("GET" | "HEAD", []) => self.info(&store).await,
            ("GET" | "HEAD", ["entries"]) => self.list(&store).await,
            ("GET" | "HEAD", ["entries", key]) => {
                Ok(varying_by_accept(self.read(&store, &percent_decoded(key)?).await))
            }
            ("PUT" | "DELETE", ["entries", key]) => {
                self.write(&store, &percent_decoded(key)?).await
            }
            ("GET" | "HEAD", ["changes"]) => Ok(varying_by_accept(self.watch(&store).await)),
            ("POST", ["transactions"]) => self.transact(&store).await,
            ("POST", ["sessions"]) => self.open_session(&store).await,
            (_, [] | ["entries" | "changes"]) => Ok(allowed_methods(method, READ_METHODS)),
            (_, ["entries", _]) => Ok(allowed_methods(method, "GET, HEAD, PUT, DELETE, OPTIONS")),
            (_, ["transactions" | "sessions"]) => Ok(allowed_methods(method, "POST, OPTIONS")),
            _ => Err(unknown_path().into()),
        }
    }

    async fn list(&self, store: &str) -> Reply {
        let [prefix, after, limit] = self.input.parameters(["prefix", "after", "limit"])?;
        let query = ListQuery::new().limit(limit.number()?).prefix(prefix.bytes).after(after.bytes);
        let store = self.caller.store(store).await?;
        let _memory = self.budget.reserve_for_page(store.backend()).await?;
        let read = store.read_page(&query).await?;
        let response = match self.conditions()?.answer_read(None) {
            Some(answer) => answer,
            None => whole_response(StatusCode::OK, JSON, output::page(&read, self.budget)?),
        };
        Ok(with_position(response, read.position))
    }

    async fn open_session(&self, store: &str) -> Reply {
        let [] = self.input.parameters([])?;
        self.ok(json!({ "session": self.caller.open_session(store).await? }).to_string())
    }

    async fn info(&self, store: &str) -> Reply {
        let [] = self.input.parameters([])?;
        self.view(output::info(&self.caller.store(store).await?.info()?).to_string())
    }

    async fn status(&self) -> Reply {
        let [] = self.input.parameters([])?;
        self.view(output::status(&self.caller.stores.status().await?).to_string())
    }

    /// Answers the read of a path that has no ETag.
    fn view(&self, json: String) -> Reply {
        self.conditions()?.answer_read(None).map_or_else(|| self.ok(json), Ok)
    }

    fn conditions(&self) -> Result<Conditions, Error> {
        Conditions::of(self.input.0.headers())
    }

    fn ok(&self, json: String) -> Reply {
        Ok(whole_response(StatusCode::OK, JSON, self.budget.hold((json + "\n").into())?))
    }
}

/// Returns the response for an error other than a failed condition.
fn error_response(failure: &CallError) -> Response<Body> {
    let must_not_repeat =
        failure.error.outcome() == Some(Outcome::Unknown) && !failure.is_retryable;
    let status = match (failure.reason(), failure.error.kind()) {
        (Some("unauthenticated"), _) => StatusCode::UNAUTHORIZED,
        (Some("too_slow"), _) => StatusCode::REQUEST_TIMEOUT,
        (Some("compacted" | "forgotten"), _) => StatusCode::GONE,
        (Some("too_large"), _) => StatusCode::PAYLOAD_TOO_LARGE,
        (Some("compressed"), _) => StatusCode::UNSUPPORTED_MEDIA_TYPE,
        _ if must_not_repeat => StatusCode::from_u16(OUTCOME_UNKNOWN).expect("it has three digits"),
        (_, ErrorKind::Invalid) => StatusCode::BAD_REQUEST,
        (_, ErrorKind::PermissionDenied) => StatusCode::FORBIDDEN,
        (_, ErrorKind::NotFound) => StatusCode::NOT_FOUND,
        (_, ErrorKind::AlreadyExists | ErrorKind::Conflict) => StatusCode::CONFLICT,
        (_, ErrorKind::RateLimited) => StatusCode::TOO_MANY_REQUESTS,
        (_, ErrorKind::Unavailable | ErrorKind::Timeout | ErrorKind::Canceled) => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        (_, ErrorKind::Internal | ErrorKind::Unknown) => StatusCode::INTERNAL_SERVER_ERROR,
    };
    let mut response = failure_response(status, failure);
    if status == OUTCOME_UNKNOWN {
        response.extensions_mut().insert(ReasonPhrase::from_static(b"Outcome Unknown"));
    }
    match status {
        StatusCode::UNAUTHORIZED => with_header(response, WWW_AUTHENTICATE, "Bearer"),
        StatusCode::UNSUPPORTED_MEDIA_TYPE => with_header(response, ACCEPT_ENCODING, "identity"),
        StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE if failure.is_retryable => {
            with_header(response, RETRY_AFTER, "1")
        }
        _ => response,
    }
}

fn is_read(method: &Method) -> bool {
    method == Method::GET || method == Method::HEAD
}

fn unknown_path() -> Error {
    Error::not_found("unknown path; the page /v1 lists all paths")
}

/// Answers `OPTIONS`, or a method that the path does not have.
fn allowed_methods(method: &Method, allowed: &str) -> Response<Body> {
    let answer = if method == Method::OPTIONS {
        response(StatusCode::NO_CONTENT, Body::empty())
    } else {
        let error = Error::invalid(format!("this path accepts only {allowed}"));
        failure_response(StatusCode::METHOD_NOT_ALLOWED, &error.into())
    };
    with_header(answer, ALLOW, allowed)
}

fn varying_by_accept(reply: Reply) -> Response<Body> {
    with_header(reply.unwrap_or_else(|error| error_response(&error)), VARY, "Accept")
}

fn failure_response(status: StatusCode, failure: &CallError) -> Response<Body> {
    whole_response(status, JSON, format!("{}\n", output::error(failure)).into())
}

/// Returns a response that states its length, so that the answer to a `HEAD` has it too.
fn whole_response(status: StatusCode, content_type: &'static str, body: Bytes) -> Response<Body> {
    let length = body.len();
    let mut response = response(status, Body::new(Full::new(body)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(CONTENT_LENGTH, length.into());
    response
}

fn response(status: StatusCode, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // Without this header, a browser could run a stored value as a script, or show it as a page.
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Adds the position of a read, after which a watch can continue.
fn with_position(response: Response<Body>, position: Option<Version>) -> Response<Body> {
    let Some(position) = position else { return response };
    with_header(response, HeaderName::from_static(POSITION), &position.to_string())
}

/// Adds a header. Its value must not come from a client.
fn with_header(mut response: Response<Body>, name: HeaderName, value: &str) -> Response<Body> {
    response.headers_mut().insert(name, value.try_into().expect("our headers are ASCII"));
    response
}
