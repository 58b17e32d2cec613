//! Loads the certificate of the server.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;

use crate::config::TlsFiles;
use crate::error::{Error, Result};

/// Returns the acceptor for a certificate. It offers HTTP/2, which gRPC needs, and HTTP/1.1.
pub(super) fn acceptor(files: &TlsFiles) -> Result<TlsAcceptor> {
    let chain: Vec<CertificateDer> = read_pem(&files.cert, "certificate")?;
    let key: PrivateKeyDer = read_pem(&files.key, "unencrypted private key")?.remove(0);

    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
        .map_err(|error| {
            let key = files.key.display();
            invalid(&files.cert, format!("it is not usable with the key in {key}: {error}"))
        })?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// Returns all objects of one type in a PEM file. Fails if the file has none.
fn read_pem<T: PemObject>(file: &Path, name: &str) -> Result<Vec<T>> {
    let bytes = std::fs::read(file).map_err(|error| invalid(file, error))?;
    let text = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
    match T::pem_slice_iter(text).collect::<Result<Vec<T>, _>>() {
        Ok(objects) if !objects.is_empty() => Ok(objects),
        // The parser's error could quote a part of the key.
        _ => Err(invalid(file, format!("it contains no {name} in PEM format and UTF-8"))),
    }
}

fn invalid(file: &Path, problem: impl Display) -> Error {
    Error::invalid(format!("cannot use {} for TLS: {problem}", file.display()))
        .with_detail("field", "cluster.grpc.tls")
}
