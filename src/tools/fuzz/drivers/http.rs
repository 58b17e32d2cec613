//! HTTP/1.1 for the drivers, with or without TLS. No request is ever sent twice.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{CONTENT_LENGTH, HOST, HeaderValue};
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;

use super::url::{is_secret_name, without_secrets};
use super::wire::{ANSWER_BYTES_MAX, Endpoint, Endpoints, Transcript};
use crate::core::types::error::{Error, Result};
use crate::tools::fuzz::driver::{lost_race, unavailable, without_effect};

/// The endpoints of a store, and what all requests to them share.
#[derive(Clone)]
pub struct Server {
    pub endpoints: Endpoints,
    pub headers: HeaderMap,
    tls: Option<TlsConnector>,
}

impl Server {
    pub fn new(endpoints: Endpoints, uses_tls: bool, headers: HeaderMap) -> Result<Self> {
        Ok(Self { endpoints, headers, tls: uses_tls.then(tls_connector).transpose()? })
    }

    /// Returns the connection of a client. It opens at its first request, because an idle
    /// connection would block a server that has only one thread.
    pub fn connection(&self, client: usize) -> HttpConnection {
        HttpConnection {
            endpoint: self.endpoints.of_client(client).clone(),
            server: self.clone(),
            link: None,
            transcript: Transcript::default(),
        }
    }
}

fn tls_connector() -> Result<TlsConnector> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        return Err(Error::invalid("no trusted certificate; name a file in PEM in SSL_CERT_FILE"));
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider has what the versions of TLS need");
    Ok(Arc::new(config.with_root_certificates(roots).with_no_client_auth()).into())
}

pub struct HttpConnection {
    server: Server,
    endpoint: Endpoint,
    link: Option<Link>,
    pub transcript: Transcript,
}

/// An open connection, and the task that reads and writes it.
struct Link {
    sender: SendRequest<Full<Bytes>>,
    traffic: JoinHandle<hyper::Result<()>>,
}

impl HttpConnection {
    /// Builds a request with the headers that every request has.
    pub fn request(
        &self,
        method: Method,
        path: &str,
        body: impl Into<Bytes>,
    ) -> Result<Request<Bytes>> {
        let (name, body) = (&self.endpoint.name, body.into());
        let default_port = if self.server.tls.is_some() { ":443" } else { ":80" };
        let mut request =
            Request::builder().header(HOST, name.strip_suffix(default_port).unwrap_or(name));
        if method == Method::PUT || method == Method::POST {
            request = request.header(CONTENT_LENGTH, body.len());
        }
        let request = request.method(method).uri(path).body(body);
        let mut request = request.map_err(|error| Error::invalid(format!("the URL: {error}")))?;
        request.headers_mut().extend(self.server.headers.clone());
        Ok(request)
    }

    pub async fn send(&mut self, request: Request<Bytes>) -> Result<Response<Bytes>> {
        let line = format!("{} {}", request.method(), without_secrets(&request.uri().to_string()));
        self.transcript.sent(line + &header_lines(request.headers()));
        self.transcript.sent(request.body());

        // A server may close the connection after any response.
        let is_open = match &mut self.link {
            Some(link) => link.sender.ready().await.is_ok(),
            None => false,
        };
        if !is_open {
            self.link = Some(self.open().boxed().await?);
        }
        let link = self.link.as_mut().expect("the connection is open");
        let mut response = pin!(link.sender.send_request(request.map(Full::new)));
        let response = tokio::select! {
            response = &mut response => response,
            _ = &mut link.traffic => {
                // hyper fails a request that was queued while its connection closed only when the
                // sender is dropped.
                self.link = None;
                response.await
            }
        };
        let (head, body) = response.map_err(unavailable)?.into_parts();
        self.transcript.received(head.status.to_string() + &header_lines(&head.headers));
        let body =
            Limited::new(body, ANSWER_BYTES_MAX).collect().await.map_err(unavailable)?.to_bytes();
        self.transcript.received(&body);
        Ok(Response::from_parts(head, body))
    }

    async fn open(&self) -> Result<Link> {
        let stream = self.endpoint.connect().await?;
        let Some(tls) = &self.server.tls else { return handshake(stream).await };
        let name = ServerName::try_from(self.endpoint.host().to_owned());
        let name = name.map_err(|error| Error::invalid(format!("TLS: {error}")))?;
        match tls.connect(name, stream).await {
            Ok(stream) => handshake(stream).await,
            Err(error) => {
                Err(match error.get_ref().and_then(|it| it.downcast_ref::<rustls::Error>()) {
                    Some(rustls::Error::InvalidCertificate(_)) => Error::invalid(format!(
                        "TLS: {error}; to trust a certificate authority, name its file in SSL_CERT_FILE"
                    )),
                    Some(_) => Error::invalid(format!("TLS: {error}; does the server use TLS?")),
                    None => without_effect(error),
                })
            }
        }
    }
}

async fn handshake(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Result<Link> {
    // Some small servers know the names of headers only with capital letters.
    let mut builder = http1::Builder::new();
    let handshake = builder.title_case_headers(true).handshake(TokioIo::new(stream));
    let (sender, traffic) = handshake.await.map_err(without_effect)?;
    Ok(Link { sender, traffic: tokio::spawn(traffic) })
}

fn header_lines(headers: &HeaderMap) -> String {
    let line = |(name, value): (&hyper::header::HeaderName, &HeaderValue)| {
        let value = if is_secret_name(name.as_str()) { b"(hidden)" } else { value.as_bytes() };
        format!("\n{name}: {}", String::from_utf8_lossy(value))
    };
    headers.iter().map(line).collect()
}

pub fn header<'a>(response: &'a Response<Bytes>, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

/// Converts a response that is no answer about a key.
pub fn status_error(response: &Response<Bytes>) -> Error {
    let body = String::from_utf8_lossy(response.body());
    let body: String =
        body.split_whitespace().flat_map(|word| word.chars().chain([' '])).take(300).collect();
    let text = format!("the server answered {} {:?}", response.status(), body.trim_end());
    match response.status() {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Error::permission_denied(text),
        // The server has refused to wait for a rival, or for its turn.
        StatusCode::CONFLICT | StatusCode::LOCKED => lost_race(text),
        StatusCode::TOO_MANY_REQUESTS => without_effect(text),
        StatusCode::NOT_IMPLEMENTED => {
            without_effect(format!("{text}; if it lacks this operation, use --not-promised"))
        }
        StatusCode::REQUEST_TIMEOUT => unavailable(text),
        status if status.is_server_error() => unavailable(text),
        _ => Error::invalid(text),
    }
}
