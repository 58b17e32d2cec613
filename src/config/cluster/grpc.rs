//! The section `cluster.grpc`: address, certificate and tokens of the server for other languages.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::network::read_listener;
use crate::config::fields::{Example, Fields};
use crate::error::{Error, Result};
use crate::policy::Actor;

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
}

/// Certificate of a server, in PEM files.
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
        Self { address, tls: None, tokens: Vec::new() }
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
        Err(Error::invalid(format!(
            "other computers can reach {ip}; add {missing} to cluster.grpc, or listen on 127.0.0.1"
        )))
    }
}

/// Reads the section. Returns None if it has no `bind_addr`.
pub(super) fn read(fields: &mut Fields<'_>) -> Option<GrpcOptions> {
    let listener = read_listener(fields, DEFAULT_PORT);
    let tls = fields.mapping("tls").and_then(read_tls);
    let tokens = fields.mappings("tokens", Example("[{actor: ann, file: ann.token}]"));
    let tokens = tokens.into_iter().filter_map(read_token).collect();
    Some(GrpcOptions { address: listener.socket_addr()?, tls, tokens })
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
