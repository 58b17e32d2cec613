//! Serves the OpenAPI description of the JSON API, and a page that shows it in a browser.

use http_body_util::Full;
use hyper::{Response, StatusCode};
use tonic::body::Body;

/// Returns the page at a path, or None if the path belongs to the API itself.
pub(in crate::server) fn documentation(path: &str) -> Option<Response<Body>> {
    let (content_type, text) = match path {
        "/" | "/v1" | "/v1/" => ("text/html; charset=utf-8", include_str!("openapi.html")),
        "/v1/openapi.json" => (super::JSON, include_str!("openapi.json")),
        _ => return None,
    };
    Some(super::response(StatusCode::OK, content_type, Body::new(Full::from(text))))
}
