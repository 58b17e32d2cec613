//! Checks server certificates that libpq accepts and rustls rejects.
//!
//! rustls requires a certificate of version 3 that is not an authority and lists the host among its
//! alternative names. The commands in PostgreSQL's manual create certificates that break one or more of
//! these rules: they have version 1, belong to an authority that is also the server, or contain the host
//! only as the common name. This module checks such certificates by the rules of OpenSSL, which libpq
//! uses:
//!
//! - Every certificate is valid now, and signed by the next one.
//! - Every issuer is an authority. An issuer of version 1 is accepted only if it is in the user's file.
//! - The last issuer, or the server's certificate itself, is in the user's file.
//! - An issuer with name constraints is rejected, and so is a certificate with an unknown critical
//!   extension.

use rustls::client::verify_server_name;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, ProtocolVersion};
use x509_cert::Certificate as Fields;
use x509_cert::der::oid::AssociatedOid as _;
use x509_cert::der::oid::db::rfc5280::{
    ANY_EXTENDED_KEY_USAGE, ID_CE_NAME_CONSTRAINTS, ID_KP_SERVER_AUTH,
};
use x509_cert::der::{
    Decode as _, Encode as _, EncodeValue as _, Header, Reader as _, SliceReader,
};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage, SubjectAltName};
use x509_cert::spki::AlgorithmIdentifierOwned;

/// Parsed certificate.
#[derive(Debug)]
pub(super) struct Certificate {
    /// Whole certificate in DER encoding.
    der: Vec<u8>,
    /// Part of the certificate that its issuer signs, in DER encoding.
    signed: Vec<u8>,
    fields: Fields,
}

impl Certificate {
    /// Parses a certificate. Returns None if it is malformed.
    pub(super) fn new(der: &CertificateDer<'_>) -> Option<Self> {
        let mut reader = SliceReader::new(der).ok()?;
        Header::decode(&mut reader).ok()?;
        let signed = reader.tlv_bytes().ok()?.to_vec();
        Some(Self { der: der.to_vec(), signed, fields: Fields::from_der(der).ok()? })
    }

    /// Returns true if the server with this certificate can be trusted.
    ///
    /// `intermediates` are further certificates from the server, and `roots` are those that the user trusts.
    pub(super) fn is_trusted(
        &self,
        intermediates: &[CertificateDer<'_>],
        roots: &[Self],
        now: UnixTime,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> bool {
        if !self.is_valid_at(now) || !self.may_be_tls_server() {
            return false;
        }
        if roots.iter().any(|root| root.der == self.der) {
            return true;
        }
        // Follow the chain of issuers until a trusted root has signed the current certificate.
        let intermediates: Vec<_> = intermediates.iter().filter_map(Self::new).collect();
        let mut current = self;
        for depth in 0..ISSUERS_MAX {
            let has_issued_current = |issuer: &Self, is_root: bool| {
                issuer.is_valid_at(now)
                    && issuer.may_issue(depth, is_root)
                    && current.is_signed_by(issuer, algorithms)
            };
            let is_issuing_root = |root: &Self| has_issued_current(root, true);
            let is_issuing_intermediate = |other: &&Self| has_issued_current(other, false);
            if roots.iter().any(is_issuing_root) {
                return true;
            }
            let Some(issuer) = intermediates.iter().find(is_issuing_intermediate) else {
                return false;
            };
            current = issuer;
        }
        false
    }

    /// Returns true if the certificate is valid for a host.
    pub(super) fn is_valid_for_host(&self, host: &ServerName<'_>) -> bool {
        let der = CertificateDer::from(self.der.as_slice());
        if let Ok(parsed) = ParsedCertificate::try_from(&der)
            && verify_server_name(&parsed, host).is_ok()
        {
            return true;
        }
        // Fall back to the common name, but only without alternative names of the same kind as the
        // host (DNS name or IP address).
        let Ok(alternatives) = self.fields.tbs_certificate().get_extension::<SubjectAltName>()
        else {
            return false;
        };
        let is_same_kind_as_host = |name: &GeneralName| match host {
            ServerName::DnsName(_) => matches!(name, GeneralName::DnsName(_)),
            _ => matches!(name, GeneralName::IpAddress(_)),
        };
        if alternatives.is_some_and(|(_, names)| names.0.iter().any(is_same_kind_as_host)) {
            return false;
        }
        let common_name = self.fields.tbs_certificate().subject().common_name();
        common_name.ok().flatten().is_some_and(|name| matches_host(&name.value(), &host.to_str()))
    }

    /// Returns true if a signature in the TLS handshake was made with the key of this certificate.
    pub(super) fn has_signed(
        &self,
        message: &[u8],
        signature: &DigitallySignedStruct,
        version: ProtocolVersion,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> bool {
        let key = self.fields.tbs_certificate().subject_public_key_info();
        if version == ProtocolVersion::TLSv1_3 {
            return key.to_der().is_ok_and(|key| {
                let key = SubjectPublicKeyInfoDer::from(key);
                verify_tls13_signature_with_raw_key(message, &key, signature, algorithms).is_ok()
            });
        }
        // Before TLS 1.3, rustls can't verify with a raw key. Try each algorithm of the signature scheme.
        let schemes = algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
        let key_algorithm = algorithm_id_bytes(&key.algorithm);
        let public_key = key.subject_public_key.raw_bytes();
        schemes.flat_map(|(_, candidates)| candidates.iter()).any(|algorithm| {
            algorithm.public_key_alg_id().as_ref() == key_algorithm
                && algorithm.verify_signature(public_key, message, signature.signature()).is_ok()
        })
    }

    fn is_valid_at(&self, now: UnixTime) -> bool {
        let validity = self.fields.tbs_certificate().validity();
        let seconds = now.as_secs();
        validity.not_before.to_unix_duration().as_secs() <= seconds
            && seconds <= validity.not_after.to_unix_duration().as_secs()
    }

    /// Returns true if the extensions of the certificate allow its use by a TLS server.
    fn may_be_tls_server(&self) -> bool {
        let usage = self.fields.tbs_certificate().get_extension::<ExtendedKeyUsage>();
        let is_server = |(_, usage): (bool, ExtendedKeyUsage)| {
            usage.0.iter().any(|id| [ID_KP_SERVER_AUTH, ANY_EXTENDED_KEY_USAGE].contains(id))
        };
        self.has_known_extensions() && usage.is_ok_and(|usage| usage.is_none_or(is_server))
    }

    /// Returns true if this certificate is an authority that may sign other certificates.
    ///
    /// `depth` is the number of intermediates between this certificate and the server's certificate.
    fn may_issue(&self, depth: u8, is_root: bool) -> bool {
        let fields = self.fields.tbs_certificate();
        // Without extensions (version 1), only a trusted root counts as an authority.
        if fields.extensions().is_none() {
            return is_root;
        }
        let (Ok(constraints), Ok(usage)) =
            (fields.get_extension::<BasicConstraints>(), fields.get_extension::<KeyUsage>())
        else {
            return false;
        };
        let is_authority = constraints.is_some_and(|(_, constraints)| {
            constraints.ca
                && constraints.path_len_constraint.is_none_or(|depth_max| depth <= depth_max)
        });
        // This module can't check the names of hosts to which an authority is limited.
        let limits_hosts = fields.extensions().is_some_and(|extensions| {
            extensions.iter().any(|e| e.extn_id == ID_CE_NAME_CONSTRAINTS)
        });
        is_authority
            && !limits_hosts
            && usage.is_none_or(|(_, usage)| usage.key_cert_sign())
            && self.has_known_extensions()
    }

    /// Returns true if this module knows all critical extensions of the certificate.
    fn has_known_extensions(&self) -> bool {
        let known =
            [BasicConstraints::OID, ExtendedKeyUsage::OID, KeyUsage::OID, SubjectAltName::OID];
        let extensions = self.fields.tbs_certificate().extensions();
        extensions.is_none_or(|extensions| {
            extensions
                .iter()
                .all(|extension| !extension.critical || known.contains(&extension.extn_id))
        })
    }

    fn is_signed_by(&self, issuer: &Self, algorithms: &WebPkiSupportedAlgorithms) -> bool {
        let signed_part = self.fields.tbs_certificate();
        let issuer_fields = issuer.fields.tbs_certificate();
        if signed_part.issuer() != issuer_fields.subject() {
            return false;
        }
        // A certificate names its signature algorithm twice: inside and outside of the signed part.
        let signed_algorithm = signed_part.signature();
        if signed_algorithm != self.fields.signature_algorithm() {
            return false;
        }

        let key = issuer_fields.subject_public_key_info();
        let key_algorithm = algorithm_id_bytes(&key.algorithm);
        let signature_algorithm = algorithm_id_bytes(signed_algorithm);
        let public_key = key.subject_public_key.raw_bytes();
        let signature = self.fields.signature().raw_bytes();
        algorithms.all.iter().any(|algorithm| {
            algorithm.public_key_alg_id().as_ref() == key_algorithm
                && algorithm.signature_alg_id().as_ref() == signature_algorithm
                && algorithm.verify_signature(public_key, &self.signed, signature).is_ok()
        })
    }
}

/// Encodes an algorithm identifier as rustls does: in DER, without the header of the sequence.
fn algorithm_id_bytes(algorithm: &AlgorithmIdentifierOwned) -> Vec<u8> {
    let mut contents = Vec::new();
    match algorithm.encode_value(&mut contents) {
        Ok(()) => contents,
        Err(_) => Vec::new(),
    }
}

/// Returns true if a certificate's name matches a host. The name may start with `*.` for any one label.
fn matches_host(name: &str, host: &str) -> bool {
    match name.strip_prefix("*.") {
        Some(domain) => {
            let rest = host.split_once('.').filter(|(label, _)| !label.is_empty());
            rest.is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain))
        }
        None => name.eq_ignore_ascii_case(host),
    }
}

/// Maximum number of issuers from the server's certificate to a trusted one.
const ISSUERS_MAX: u8 = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_stands_for_one_label() {
        for (name, host, expected) in [
            ("db.example.com", "DB.example.com", true),
            ("*.example.com", "db.example.com", true),
            ("*.example.com", "a.db.example.com", false),
            ("*.example.com", "example.com", false),
            ("*.example.com", ".example.com", false),
            ("db*.example.com", "db1.example.com", false),
            ("db.example.com", "db.example.org", false),
        ] {
            assert_eq!(matches_host(name, host), expected, "{name} {host}");
        }
    }
}
