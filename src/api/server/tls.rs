//! Loads the certificate of the server and its key, in the forms in which `openssl` writes them.
//!
//! The clients judge the certificate, so the server uses any that fits its key. It only warns about
//! one that common clients reject. No error quotes a file, because that could show the key.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::TlsAcceptor;
use x509_cert::Certificate;
use x509_cert::der::oid::db::rfc8410::ID_ED_25519;
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::ext::pkix::SubjectAltName;

use crate::core::types::error::{Error, Result};
use crate::stores::config::TlsFiles;

/// Command for a key and a certificate that all common clients accept. `docs/grpc.md` shows it too.
const NEW_CERTIFICATE: &str = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
    -days 365 -subj /CN=localhost -addext subjectAltName=DNS:localhost,IP:127.0.0.1 \
    -addext basicConstraints=critical,CA:FALSE -addext extendedKeyUsage=serverAuth \
    -keyout server.key -out server.crt";

/// Identifier of the algorithm with which an encrypted key in DER starts.
const PBES2: [u8; 9] = [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x05, 0x0d];

/// Content of a file with certificates or keys.
struct File<'a> {
    path: &'a Path,
    bytes: Vec<u8>,
    /// The same content as plain PEM; meaningless for a binary file.
    text: String,
}

/// Returns the acceptor for a certificate. It offers HTTP/2, which gRPC needs, and HTTP/1.1.
pub(super) fn acceptor(files: &TlsFiles, node: &str) -> Result<TlsAcceptor> {
    let cert_file = File::read(&files.cert)?;
    let mut chain = cert_file.certificates()?;
    let key_file = File::read(&files.key)?;

    #[allow(
        deprecated,
        reason = "later versions of rustls deprecate ring as not quantum-resistant"
    )]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let key = provider.key_provider.load_private_key(key_file.key()?).map_err(|_| {
        key_file.invalid(format!(
            "the key is damaged, or of an unsupported kind; the server supports RSA with 2048, 3072 \
             or 4096 bits, EC on the named curves P-256 and P-384, and Ed25519. Create a key and a \
             certificate with: {NEW_CERTIFICATE}"
        ))
    })?;

    // rustls would compare the keys itself, but can't read a certificate of version 1.
    let public_key = key.public_key().expect("ring knows the public key of each private one");
    let own = chain.iter().enumerate().find_map(|(position, der)| {
        let certificate = Certificate::from_der(der).ok()?;
        let certified = certificate.tbs_certificate().subject_public_key_info().to_der().ok()?;
        (certified == *public_key).then_some((position, certificate))
    });
    match own {
        Some((position, certificate)) => {
            // Clients expect the server's certificate before those of its issuers.
            chain[..=position].rotate_right(1);
            warn_if_clients_reject(&certificate, node);
        }
        // Each of the two parsers accepts some certificates that the other rejects.
        None if CertifiedKey::new(chain.clone(), Arc::clone(&key)).keys_match().is_ok() => {}
        None if Certificate::from_der(&chain[0]).is_err() => {
            return Err(cert_file.invalid("the certificate is damaged; copy it again"));
        }
        None => {
            return Err(cert_file.invalid(format!(
                "the certificate does not match the key in {}; use the key for which it was \
                 issued, or create both with: {NEW_CERTIFICATE}",
                files.key.display()
            )));
        }
    }

    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider has what the versions of TLS need")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key))));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}

fn warn_if_clients_reject(certificate: &Certificate, node: &str) {
    let fields = certificate.tbs_certificate();
    let (validity, now) = (fields.validity(), SystemTime::now());
    let why = if validity.not_after.to_system_time() < now {
        format!("it expired at {}", validity.not_after)
    } else if now < validity.not_before.to_system_time() {
        format!("it is not valid before {}", validity.not_before)
    } else if matches!(fields.get_extension::<SubjectAltName>(), Ok(None)) {
        "it has no subjectAltName, in which browsers, Go and Rust look for the host".to_owned()
    } else if fields.subject_public_key_info().algorithm.oid == ID_ED_25519 {
        "its key is Ed25519, which browsers and grpcio do not support".to_owned()
    } else {
        return;
    };
    tracing::warn!(target: "plimsoll::server", node, why, fix = NEW_CERTIFICATE, "clients may reject the certificate");
}

impl<'a> File<'a> {
    fn read(path: &'a Path) -> Result<Self> {
        let mut file = Self { path, bytes: Vec::new(), text: String::new() };
        file.bytes = std::fs::read(path).map_err(|error| file.invalid(error))?;
        // PKCS#12 is a sequence that starts with its version, 3.
        if let [0x30, 0x82, _, _, 2, 1, 3, ..] | [0x30, 0x80, 2, 1, 3, ..] = file.bytes[..] {
            return Err(file.invalid(
                "it is a PKCS#12 bundle; convert it with: openssl pkcs12 -nodes -in FILE -out \
                 server.pem",
            ));
        }
        // PEM is ASCII. Dropping all else removes byte order marks, and decodes UTF-16.
        let ascii = file.bytes.iter().filter(|byte| matches!(byte, 1..=127));
        let ascii: String = ascii.copied().map(char::from).collect();
        // `cat` joins two blocks in one line if the first file has no final newline.
        let ascii = ascii.replace("-----BEGIN", "\n-----BEGIN");
        file.text = ascii.lines().flat_map(|line| [line.trim(), "\n"]).collect();
        Ok(file)
    }

    /// Returns the certificates in the file. Fails if it has none.
    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>> {
        if Certificate::from_der(&self.bytes).is_ok() {
            return Ok(vec![self.bytes.clone().into()]);
        }
        let problem = match self.objects() {
            Some(certificates) if !certificates.is_empty() => return Ok(certificates),
            _ if self.has_block("TRUSTED CERTIFICATE") => {
                "it has the trust settings of OpenSSL; remove them with: openssl x509 -in FILE -out \
                 server.crt"
            }
            _ if self.has_block("CERTIFICATE") => "its PEM is damaged or incomplete; copy it again",
            _ if self.has_block("CERTIFICATE REQUEST") => {
                "it contains a certificate request; have an authority sign it, or add -x509 to \
                 openssl req"
            }
            _ if self.has_block("PKCS7") => {
                "it is a PKCS#7 bundle; convert it with: openssl pkcs7 -print_certs -in FILE -out \
                 server.crt"
            }
            _ if self.has_block("PRIVATE KEY") || self.key().is_ok() => {
                "it contains a private key, but no certificate; are cert and key swapped?"
            }
            _ => return Err(self.lacks("certificate")),
        };
        Err(self.invalid(problem))
    }

    /// Returns the first private key in the file.
    fn key(&self) -> Result<PrivateKeyDer<'static>> {
        let is_certificate = Certificate::from_der(&self.bytes).is_ok();
        let is_encrypted = self.bytes.windows(9).take(12).any(|it| it == PBES2)
            || self.has_block("ENCRYPTED PRIVATE KEY")
            || self.text.contains("Proc-Type: 4,ENCRYPTED");
        let der = || PrivateKeyDer::try_from(self.bytes.clone()).ok();
        let pem = self.objects().and_then(|keys| keys.into_iter().next());
        let problem = match pem.or_else(der) {
            Some(key) => return Ok(key),
            _ if is_encrypted => {
                "the key is encrypted; remove its passphrase with: openssl pkey -in FILE -out \
                 plain.key"
            }
            _ if self.has_block("OPENSSH PRIVATE KEY") => return Err(self.lacks("key for TLS")),
            _ if self.has_block("PRIVATE KEY") => "its PEM is damaged or incomplete; copy it again",
            _ if self.has_block("CERTIFICATE") || is_certificate => {
                "it contains a certificate, but no private key; name the file that openssl wrote \
                 for -keyout"
            }
            _ if self.has_block("PUBLIC KEY") => "it contains a public key; name the private one",
            _ => return Err(self.lacks("private key")),
        };
        Err(self.invalid(problem))
    }

    /// Returns the PEM blocks of one type, or None if a block is damaged.
    fn objects<T: PemObject>(&self) -> Option<Vec<T>> {
        T::pem_slice_iter(self.text.as_bytes()).collect::<Result<_, _>>().ok()
    }

    /// Returns true if the label of a PEM block ends with these words.
    fn has_block(&self, label: &str) -> bool {
        let mut labels = self.text.lines().filter_map(|line| line.strip_prefix("-----BEGIN "));
        labels.any(|it| it.trim_end_matches('-').ends_with(label))
    }

    fn lacks(&self, object: &str) -> Error {
        self.invalid(format!(
            "it contains no {object} in PEM format or DER; create a key and a certificate with: \
             {NEW_CERTIFICATE}"
        ))
    }

    fn invalid(&self, problem: impl Display) -> Error {
        Error::invalid(format!("cannot use {} for TLS: {problem}", self.path.display()))
            .with_detail("field", "cluster.grpc.tls")
    }
}
