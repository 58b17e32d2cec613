//! TLS encryption of connections to PostgreSQL, with rustls.
//!
//! The modes are those of libpq. `prefer` and `require` accept any certificate, which protects against
//! eavesdropping but not against a server that pretends to be the right one. `verify-ca` and
//! `verify-full` accept the same certificates as libpq (see `chain`).
//!
//! Channel binding is not supported. `verify-full` also protects the password from a false server.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, IpAddr, Ipv4Addr, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error as TlsError, ProtocolVersion,
    RootCertStore, SignatureScheme,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::Socket;
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect};
use tokio_rustls::TlsConnector;

use super::chain::Certificate;
use super::options::{RootCertificates, SslMode};
use crate::core::types::error::{Error, Result};

/// Encrypts connections as configured. Clones share the configuration.
#[derive(Clone)]
pub(super) struct Tls {
    connector: TlsConnector,
    checks_host: bool,
}

/// Returns the cryptographic algorithms of the `ring` library.
#[allow(deprecated, reason = "later versions of rustls deprecate ring as not quantum-resistant")]
fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

impl Tls {
    /// Creates the TLS configuration for a mode, and reads the file of trusted certificates if there is one.
    ///
    /// # Errors
    /// `INVALID`, naming the configuration field, if the file can't be used.
    pub(super) fn new(mode: &SslMode) -> Result<Self> {
        let provider = crypto_provider();
        let algorithms = provider.signature_verification_algorithms;
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider has what the versions of TLS need");
        let roots = match mode {
            SslMode::VerifyCa(file) | SslMode::VerifyFull(file) => Some(Roots::read(file)?),
            SslMode::Disable | SslMode::Prefer | SslMode::Require => None,
        };
        let checks_host = matches!(mode, SslMode::VerifyFull(_));
        // libpq accepts some certificates that rustls rejects, so this module checks certificates itself.
        let verifier = Arc::new(Verifier { algorithms, roots, checks_host });
        let config = builder.dangerous().with_custom_certificate_verifier(verifier);
        let connector = TlsConnector::from(Arc::new(config.with_no_client_auth()));
        Ok(Self { connector, checks_host })
    }
}

/// Certificates that the user trusts.
#[derive(Debug)]
struct Roots {
    rustls: Arc<WebPkiServerVerifier>,
    certificates: Vec<Certificate>,
}

impl Roots {
    fn read(RootCertificates(path): &RootCertificates) -> Result<Self> {
        let unusable = |reason: &dyn std::fmt::Display| {
            Error::invalid(format!(
                "sslrootcert: {} can't be used: {reason}; name a file of certificates in PEM",
                path.display()
            ))
            .with_detail("field", "sslrootcert")
        };
        let file = std::fs::read(path).map_err(|error| unusable(&error))?;
        let mut store = RootCertStore::empty();
        let mut certificates = Vec::new();
        for certificate in CertificateDer::pem_slice_iter(&trim_lines(&file)) {
            let certificate = certificate.map_err(|error| unusable(&error))?;
            // Keep a parsed copy for the fallback check by libpq's rules.
            if let Some(parsed) = Certificate::new(&certificate) {
                certificates.push(parsed);
            }
            store.add(certificate).map_err(|error| unusable(&error))?;
        }
        if store.is_empty() {
            return Err(unusable(&"it has no certificate"));
        }
        let provider = crypto_provider();
        let rustls = WebPkiServerVerifier::builder_with_provider(Arc::new(store), provider);
        Ok(Self { rustls: rustls.build().map_err(|error| unusable(&error))?, certificates })
    }
}

/// Removes a byte order mark and the spaces around lines, which editors may add to a PEM file.
fn trim_lines(file: &[u8]) -> Vec<u8> {
    let text = file.strip_prefix("\u{feff}".as_bytes()).unwrap_or(file);
    let lines: Vec<_> = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).collect();
    lines.join(&b'\n')
}

/// Checks the certificate of a server according to the TLS mode.
#[derive(Debug)]
struct Verifier {
    algorithms: WebPkiSupportedAlgorithms,
    /// Trusted certificates, or None to accept every certificate.
    roots: Option<Roots>,
    /// True if the certificate must be valid for the host.
    checks_host: bool,
}

impl Verifier {
    /// Checks a signature in the TLS handshake.
    fn check_signature(
        &self,
        version: ProtocolVersion,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        // Without trusted certificates, a signature proves nothing: a false server signs with its own key.
        if self.roots.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = &self.algorithms;
        let verified = if version == ProtocolVersion::TLSv1_3 {
            verify_tls13_signature(message, certificate, signature, algorithms)
        } else {
            verify_tls12_signature(message, certificate, signature, algorithms)
        };
        // rustls may reject a valid signature only because it does not support the certificate.
        if verified.is_err()
            && let Some(parsed) = Certificate::new(certificate)
            && parsed.has_signed(message, signature, version, algorithms)
        {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verified
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, TlsError> {
        // The modes `prefer` and `require` have no trusted certificates and accept every server.
        let Some(roots) = &self.roots else {
            return Ok(ServerCertVerified::assertion());
        };
        let error =
            match roots.rustls.verify_server_cert(certificate, intermediates, host, ocsp, now) {
                Ok(verified) => return Ok(verified),
                Err(error) => error,
            };

        // rustls rejects some certificates that libpq accepts. Check the certificate again by libpq's rules.
        let Some(parsed) = Certificate::new(certificate) else {
            return Err(error);
        };
        // rustls checks the host last, so an error about the host means that everything else is valid.
        let is_only_host_wrong = matches!(
            error,
            TlsError::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
            )
        );
        let is_trusted = is_only_host_wrong
            || parsed.is_trusted(intermediates, &roots.certificates, now, &self.algorithms);
        if !is_trusted {
            return Err(error);
        }
        if !self.checks_host || parsed.is_valid_for_host(host) {
            return Ok(ServerCertVerified::assertion());
        }

        // The certificate is for another host. Prefer the error of rustls, which lists the valid names.
        if is_only_host_wrong {
            return Err(error);
        }
        let expected = host.to_owned();
        Err(CertificateError::NotValidForNameContext { expected, presented: Vec::new() }.into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        self.check_signature(ProtocolVersion::TLSv1_2, message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        self.check_signature(ProtocolVersion::TLSv1_3, message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl MakeTlsConnect<Socket> for Tls {
    type Stream = Encrypted<Socket>;
    type TlsConnect = Handshake;
    type Error = io::Error;

    fn make_tls_connect(&mut self, host: &str) -> io::Result<Handshake> {
        let name = match ServerName::try_from(host.to_owned()) {
            Ok(name) => name,
            Err(error) if self.checks_host => {
                return Err(io::Error::new(io::ErrorKind::InvalidInput, error));
            }
            // A Unix socket has no host name. This placeholder is never compared with a certificate.
            Err(_) => ServerName::IpAddress(IpAddr::V4(Ipv4Addr::from([0, 0, 0, 0]))),
        };
        Ok(Handshake { connector: self.connector.clone(), name, waits_for_peer: false })
    }
}

/// TLS handshake that has not started yet.
pub(super) struct Handshake {
    connector: TlsConnector,
    name: ServerName<'static>,
    /// As in [`Stream`].
    pub(super) waits_for_peer: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> TlsConnect<S> for Handshake {
    type Stream = Encrypted<S>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Encrypted<S>>> + Send>>;

    fn connect(self, socket: S) -> Self::Future {
        let Self { connector, name, waits_for_peer } = self;
        Box::pin(async move {
            Ok(Stream { inner: connector.connect(name, socket).await?, waits_for_peer })
        })
    }
}

type Encrypted<S> = Stream<tokio_rustls::client::TlsStream<S>>;

/// Connection to the server, as the client library gets it.
pub(super) struct Stream<S> {
    pub(super) inner: S,
    /// True if a shutdown sends nothing, and waits until the other side has closed the connection.
    pub(super) waits_for_peer: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> tokio_postgres::tls::TlsStream for Encrypted<S> {
    fn channel_binding(&self) -> ChannelBinding {
        ChannelBinding::none()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Stream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(context, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Stream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.waits_for_peer {
            return self.poll_read(context, &mut ReadBuf::new(&mut [0]));
        }
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}
