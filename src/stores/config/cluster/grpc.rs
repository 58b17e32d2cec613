//! The section `cluster.grpc`: address, certificate, tokens and origins of the server for other languages.

use std::net::{Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use super::network::read_listener;
use crate::core::policy::Actor;
use crate::core::types::error::{Cause, Error, Result};
use crate::stores::config::fields::{Example, Fields};

const DEFAULT_PORT: u16 = 7949;

/// Options of the server that offers the stores over gRPC, and as JSON over HTTP.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GrpcOptions {
    /// Address to listen on. Any other address than loopback needs `tls` and `tokens`.
    pub address: SocketAddr,
    /// Certificate of the server. With one, the server accepts only encrypted connections.
    pub tls: Option<TlsFiles>,
    /// Tokens with which clients identify themselves. Without any, every client is the anonymous actor.
    pub tokens: Vec<TokenFile>,
    /// Origins whose web pages may use the JSON API, such as `https://app.example`.
    pub cors_origins: Vec<String>,
}

/// Certificate of a server, in PEM or DER files. Both paths may name the same PEM file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The server's certificate, followed by any intermediate certificates.
    pub cert: PathBuf,
    /// Private key of the certificate.
    pub key: PathBuf,
}

/// Token of an actor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenFile {
    /// Actor whose policies apply to calls with this token.
    pub actor: Actor,
    /// File with the token: 32 random bytes, as 64 hexadecimal digits.
    pub file: PathBuf,
}

impl GrpcOptions {
    /// Returns options without TLS and tokens. With port 0, the operating system chooses a port.
    #[must_use]
    pub const fn new(address: SocketAddr) -> Self {
        Self { address, tls: None, tokens: Vec::new(), cors_origins: Vec::new() }
    }

    /// Returns the origins as browsers send them. Fails if one is invalid.
    #[cfg(feature = "grpc")]
    pub(crate) fn origins(&self) -> Result<Vec<String>> {
        let origins = self.cors_origins.iter().map(|text| parse_origin(text));
        let origins = origins.collect::<Result<_>>();
        origins.map_err(|error| error.with_detail("field", "cluster.grpc.cors_origins"))
    }

    /// Rejects options with which other computers could read the traffic, or use the stores without a token.
    pub(crate) fn check(&self) -> Result<()> {
        let ip = self.address.ip();
        let missing = match (&self.tls, self.tokens.is_empty()) {
            _ if ip.is_loopback() => return Ok(()),
            (Some(_), false) => return Ok(()),
            (Some(_), true) => "tokens",
            (None, false) => "tls",
            (None, true) => "tls and tokens",
        };
        let error = Error::invalid(format!(
            "other computers can reach {ip}; add {missing} to cluster.grpc, or listen on 127.0.0.1"
        ));
        Err(error.with_cause(self.tokens.is_empty().then_some(Cause::NoTokens)))
    }
}

/// Reads the section. Returns None if it has no `bind_addr`.
pub(super) fn read(fields: &mut Fields<'_>) -> Option<GrpcOptions> {
    let listener = read_listener(fields, DEFAULT_PORT);
    let tls = fields.mapping("tls").and_then(read_tls);
    let tokens = fields.mappings("tokens", Example("[{actor: ann, file: ann.token}]"));
    let tokens = tokens.into_iter().filter_map(read_token).collect();
    let cors_origins = fields.list("cors_origins", |value| parse_origin(value.text()?));
    let cors_origins = cors_origins.unwrap_or_default();
    Some(GrpcOptions { address: listener.socket_addr()?, tls, tokens, cors_origins })
}

/// Returns an origin as browsers send it: in lower case, without a default port or a final slash.
fn parse_origin(text: &str) -> Result<String> {
    let origin = text.strip_suffix('/').unwrap_or(text).to_ascii_lowercase();
    let (scheme, authority) = origin.split_once("://").unwrap_or_default();
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port.parse::<u16>())),
        _ => (authority, None),
    };
    let is_name = |name: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        !name.is_empty() && name.bytes().all(is_allowed)
    };
    let ipv6 = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_valid = is_name(scheme)
        && (is_name(host) || ipv6.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok()));
    match (scheme, port) {
        (_, None) | ("http", Some(Ok(80))) | ("https", Some(Ok(443))) if is_valid => {
            Ok(format!("{scheme}://{host}"))
        }
        (_, Some(Ok(port))) if is_valid => Ok(format!("{scheme}://{host}:{port}")),
        _ => Err(Error::invalid(format!(
            "{text:?} is not an origin; write one such as https://app.example or \
             http://localhost:3000, in ASCII and without a path or a wildcard"
        ))),
    }
}

fn read_tls(mut fields: Fields<'_>) -> Option<TlsFiles> {
    let cert = fields.required("cert", Example("server.crt"), |value| value.path());
    let key = fields.required("key", Example("server.key"), |value| value.path());
    fields.report_unknown_fields();
    Some(TlsFiles { cert: cert?, key: key? })
}

fn read_token(mut fields: Fields<'_>) -> Option<TokenFile> {
    let actor = fields.required("actor", Example("ann"), |value| value.name().map(Actor::new));
    let file = fields.required("file", Example("ann.token"), |value| value.path());
    let groups = fields.list("groups", |value| value.name().map(str::to_owned));
    let meta = fields.mapping("meta").map(|meta| meta.scalars());
    fields.report_unknown_fields();

    let mut actor = groups.into_iter().flatten().fold(actor?, Actor::with_group);
    for (name, value) in meta.into_iter().flatten() {
        actor = actor.with_meta(name, value);
    }
    Some(TokenFile { actor, file: file? })
}
