//! Decides which web pages may use the JSON API, and tells their browsers (CORS).
//!
//! Pages of the configured origins may. Other pages can't read a response, and can't send a token.
//! A server without tokens also rejects their requests, because a browser sends some without asking.

use std::net::IpAddr;

use hyper::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, HOST, HeaderValue, ORIGIN, VARY,
};
use hyper::http::uri::Authority;
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use tonic::body::Body;

use crate::core::types::error::{Error, Result};

/// Headers of the API that a page can read only if a response names them.
const EXPOSED_HEADERS: &str =
    "Accept-Ranges, Allow, Content-Range, ETag, Plimsoll-Position, Retry-After, WWW-Authenticate";

/// Origins whose pages may use the server, as browsers write them.
pub(super) struct Origins(pub Vec<String>);

impl Origins {
    /// Returns the origin of a request, if it is one of these.
    pub fn find(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        headers.get(ORIGIN).filter(|origin| self.0.iter().any(|it| it == *origin)).cloned()
    }

    /// Answers a browser that asks whether a page may send a request. It sends no token for that.
    pub fn respond_to_preflight<B>(&self, request: &Request<B>) -> Result<Response<Body>> {
        if self.find(request.headers()).is_none() {
            return Err(Error::permission_denied(
                "pages of this origin may not use the server; add it to cluster.grpc.cors_origins",
            ));
        }
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::NO_CONTENT;
        let headers = response.headers_mut();
        let methods = HeaderValue::from_static("GET, HEAD, PUT, POST, DELETE");
        headers.insert(ACCESS_CONTROL_ALLOW_METHODS, methods);
        headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("600"));
        // The page is trusted, so it may send what any other client may, such as headers for tracing.
        for names in request.headers().get_all(ACCESS_CONTROL_REQUEST_HEADERS) {
            headers.append(ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
        }
        Ok(response)
    }

    /// Lets the page of an `origin` from [`Origins::find`] read a response, which may be an error.
    pub fn add_headers(&self, origin: Option<HeaderValue>, headers: &mut HeaderMap) {
        if !self.0.is_empty() {
            headers.append(VARY, HeaderValue::from_static("Origin"));
        }
        if let Some(origin) = origin {
            headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
            headers
                .insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(EXPOSED_HEADERS));
        }
    }

    /// Rejects a request that a foreign page may have made a browser send to loopback.
    ///
    /// A browser names the page in `Origin`. If the page's own domain resolves to loopback (DNS
    /// rebinding), the browser sends that domain as the host.
    pub fn reject_foreign_page(&self, headers: &HeaderMap) -> Result<()> {
        let is_local = |host: &str| {
            host.eq_ignore_ascii_case("localhost")
                || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        };
        let has_local_host = headers.get(HOST).is_none_or(|host| {
            Authority::try_from(host.as_bytes()).is_ok_and(|authority| is_local(authority.host()))
        });
        if self.find(headers).is_some() || (has_local_host && !headers.contains_key(ORIGIN)) {
            return Ok(());
        }
        Err(Error::permission_denied(
            "a server without tokens rejects requests of web pages; use localhost or an IP address \
             as the host, and send no Origin, or one of cluster.grpc.cors_origins",
        ))
    }
}

pub(super) fn is_preflight<B>(request: &Request<B>) -> bool {
    request.method() == Method::OPTIONS
        && request.headers().contains_key(ACCESS_CONTROL_REQUEST_METHOD)
}
