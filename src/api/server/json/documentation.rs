//! Serves the OpenAPI description of the JSON API, and a page that shows it in a browser.

use hyper::{Request, Response, StatusCode};
use tonic::body::Body;

use super::conditions::Conditions;
use super::{JSON, READ_METHODS, allowed_methods, error_response, is_read, whole_response};

/// Answers a request for a page. Returns None if its path belongs to the API itself.
pub(in crate::api::server) fn documentation<B>(request: &Request<B>) -> Option<Response<Body>> {
    let (content_type, text) = match request.uri().path() {
        "/" | "/v1" | "/v1/" => ("text/html; charset=utf-8", include_str!("openapi.html")),
        "/v1/openapi.json" => (JSON, include_str!("openapi.json")),
        _ => return None,
    };
    if !is_read(request.method()) {
        return Some(allowed_methods(request.method(), READ_METHODS));
    }
    let page = || whole_response(StatusCode::OK, content_type, text.into());
    Some(match Conditions::of(request.headers()) {
        Ok(conditions) => conditions.answer_read(None).unwrap_or_else(page),
        Err(error) => error_response(&error.into()),
    })
}
