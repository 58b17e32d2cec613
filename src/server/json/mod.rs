//! The stores as JSON over HTTP. `openapi.json` describes each route.

mod documentation;
mod input;
mod output;

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use http_body_util::{Full, StreamBody};
use hyper::body::Frame;
use hyper::header::{
    ALLOW, CACHE_CONTROL, CONTENT_TYPE, ETAG, HeaderName, HeaderValue, RETRY_AFTER,
    WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Request, Response, StatusCode};
use serde_json::json;
use tonic::body::Body;

use super::budget::Budget;
use super::caller::{CallError, Caller, WriteFields};
use crate::entry::{ListQuery, OperationResult, Version};
use crate::error::{Error, ErrorKind};
use input::{Input, percent_decoded};

pub(super) use documentation::documentation;

const JSON: &str = "application/json";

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
        let method = self.input.0.method().as_str();
        // A key may contain slashes, so it is the whole rest of the path.
        let segments: Vec<_> = self.input.0.uri().path().splitn(6, '/').skip(1).collect();
        let (store, resource) = match segments[..] {
            ["v1", "status"] if method == "GET" => return self.status().await,
            ["v1", "status"] => return Ok(method_not_allowed("GET")),
            ["v1", "stores", store, ref resource @ ..] => (percent_decoded(store)?, resource),
            _ => return Err(unknown_path().into()),
        };
        match (method, resource) {
            ("GET", []) => self.info(&store).await,
            ("GET", ["entries"]) => self.list(&store).await,
            ("GET", ["entries", key]) => self.get(&store, &percent_decoded(key)?).await,
            ("HEAD", ["entries", key]) => self.has(&store, &percent_decoded(key)?).await,
            ("PUT" | "DELETE", ["entries", key]) => {
                self.write(&store, &percent_decoded(key)?).await
            }
            ("GET", ["changes"]) => self.watch(&store).await,
            ("POST", ["transactions"]) => self.transact(&store).await,
            ("POST", ["sessions"]) => self.open_session(&store).await,
            (_, [] | ["entries" | "changes"]) => Ok(method_not_allowed("GET")),
            (_, ["entries", _]) => Ok(method_not_allowed("GET, HEAD, PUT, DELETE")),
            (_, ["transactions" | "sessions"]) => Ok(method_not_allowed("POST")),
            _ => Err(unknown_path().into()),
        }
    }

    async fn get(&self, store: &str, key: &str) -> Reply {
        let [] = self.input.parameters([])?;
        let entry = self.caller.store(store).await?.entry(key).await?;
        let entry = entry.ok_or_else(|| Error::absent(key))?;
        Ok(with_etag(self.ok(output::entry(&entry)?)?, entry.version))
    }

    async fn has(&self, store: &str, key: &str) -> Reply {
        let [] = self.input.parameters([])?;
        if !self.caller.store(store).await?.has(key).await? {
            return Err(Error::absent(key).into());
        }
        Ok(response(StatusCode::OK, JSON, Body::empty()))
    }

    /// Executes a `PUT` or a `DELETE`.
    async fn write(&self, store: &str, key: &str) -> Reply {
        let (only_if_absent, if_version) = self.input.conditions()?;
        let mut fields = WriteFields { key, only_if_absent, if_version, ..WriteFields::default() };
        let (operation, _decoded) = if self.input.0.method() == "PUT" {
            let [ttl] = self.input.parameters(["ttl"])?;
            fields.ttl_seconds = ttl.number()?;
            let (value, memory) = self.input.value(self.budget)?;
            fields.value = Some(value);
            (fields.into_put()?, Some(memory))
        } else {
            let [] = self.input.parameters([])?;
            (fields.into_delete()?, None)
        };

        let result = match self.caller.write(store, operation, self.input.request_id()?).await {
            Ok(result) => result,
            Err(failure) if is_failed_condition(&failure.error) => {
                return Ok(failure_response(StatusCode::PRECONDITION_FAILED, &failure));
            }
            Err(failure) => return Err(failure),
        };
        let mut response = self.ok(output::result(&result).to_string())?;
        if only_if_absent {
            *response.status_mut() = StatusCode::CREATED;
        }
        Ok(match result {
            OperationResult::Put(entry) => with_etag(response, entry.version),
            _ => response,
        })
    }

    async fn list(&self, store: &str) -> Reply {
        let [prefix, after, limit] = self.input.parameters(["prefix", "after", "limit"])?;
        let query = ListQuery::new().limit(limit.number()?).prefix(prefix.bytes).after(after.bytes);
        self.ok(output::page(&self.caller.store(store).await?.list(&query).await?)?)
    }

    async fn transact(&self, store: &str) -> Reply {
        let [] = self.input.parameters([])?;
        if self.input.conditions()? != (false, None) {
            return Err(Error::invalid("a transaction has its conditions in the body").into());
        }
        let (operations, _decoded) = self.input.operations(self.budget)?;
        match self.caller.transact(store, &operations, self.input.request_id()?).await {
            Ok(results) => {
                let results: Vec<_> = results.iter().map(output::result).collect();
                self.ok(json!({ "results": results }).to_string())
            }
            Err(failure) if is_failed_condition(&failure.error) => {
                Ok(failure_response(StatusCode::CONFLICT, &failure))
            }
            Err(failure) => Err(failure),
        }
    }

    /// Streams changes as server-sent events.
    async fn watch(&self, store: &str) -> Reply {
        let [prefix, after] = self.input.parameters(["prefix", "after"])?;
        // A client that reconnects repeats its first URL, and adds this header.
        let after = self.input.header("last-event-id")?.unwrap_or(after.text()?);
        let after = Some(after).filter(|after| !after.is_empty());
        let changes = self.caller.watch(store, prefix.bytes, after).await?;

        let budget = Arc::clone(self.budget);
        let events = changes.scan(false, move |has_failed, change| {
            let event = (!*has_failed).then(|| {
                let event = change.and_then(|change| budget.hold(output::event(&change)?.into()));
                *has_failed = event.is_err();
                event.unwrap_or_else(|error| output::error_event(&error.into()).into())
            });
            std::future::ready(event.map(|event| Ok::<_, Infallible>(Frame::data(event))))
        });
        Ok(response(StatusCode::OK, "text/event-stream", Body::new(StreamBody::new(events))))
    }

    async fn open_session(&self, store: &str) -> Reply {
        let [] = self.input.parameters([])?;
        self.ok(json!({ "session": self.caller.open_session(store).await? }).to_string())
    }

    async fn info(&self, store: &str) -> Reply {
        let [] = self.input.parameters([])?;
        self.ok(output::info(&self.caller.store(store).await?.info()?).to_string())
    }

    async fn status(&self) -> Reply {
        let [] = self.input.parameters([])?;
        self.ok(output::status(&self.caller.stores.status().await?).to_string())
    }

    fn ok(&self, json: String) -> Reply {
        let line = self.budget.hold((json + "\n").into())?;
        Ok(response(StatusCode::OK, JSON, Body::new(Full::new(line))))
    }
}

/// Returns the response for an error other than a failed condition.
pub(super) fn error_response(failure: &CallError) -> Response<Body> {
    let status = match (failure.reason(), failure.error.kind()) {
        (Some("unauthenticated"), _) => StatusCode::UNAUTHORIZED,
        (Some("too_slow"), _) => StatusCode::REQUEST_TIMEOUT,
        (Some("compacted" | "forgotten"), _) => StatusCode::GONE,
        (Some("too_large"), _) => StatusCode::PAYLOAD_TOO_LARGE,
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
    let response = failure_response(status, failure);
    match status {
        StatusCode::UNAUTHORIZED => with_header(response, WWW_AUTHENTICATE, "Bearer"),
        StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE if failure.is_retryable => {
            with_header(response, RETRY_AFTER, "1")
        }
        _ => response,
    }
}

/// Returns true for the error of a write whose key was not in the required state.
fn is_failed_condition(error: &Error) -> bool {
    use ErrorKind::{AlreadyExists, Conflict, NotFound};
    matches!(error.kind(), AlreadyExists | Conflict | NotFound) && error.detail("store").is_none()
}

fn unknown_path() -> Error {
    Error::not_found("unknown path; the page /v1 lists all paths")
}

fn method_not_allowed(allowed: &'static str) -> Response<Body> {
    let error = Error::invalid(format!("this path accepts only {allowed}"));
    with_header(failure_response(StatusCode::METHOD_NOT_ALLOWED, &error.into()), ALLOW, allowed)
}

fn failure_response(status: StatusCode, failure: &CallError) -> Response<Body> {
    response(status, JSON, Body::new(Full::from(format!("{}\n", output::error(failure)))))
}

fn response(status: StatusCode, content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let response = with_header(response, CONTENT_TYPE, content_type);
    with_header(with_header(response, CACHE_CONTROL, "no-store"), X_CONTENT_TYPE_OPTIONS, "nosniff")
}

fn with_etag(mut response: Response<Body>, version: Version) -> Response<Body> {
    if version != Version::Unversioned {
        let etag = format!("\"{version}\"").try_into().expect("a version is ASCII");
        response.headers_mut().insert(ETAG, etag);
    }
    response
}

fn with_header(
    mut response: Response<Body>,
    name: HeaderName,
    value: &'static str,
) -> Response<Body> {
    response.headers_mut().insert(name, HeaderValue::from_static(value));
    response
}
