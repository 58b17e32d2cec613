//! A certificate authority for one cluster, and the certificates of its nodes.

use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, Error, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};

const DAY: Duration = Duration::from_hours(24);
const AUTHORITY_DAYS: u32 = 3_650;
/// Apple's systems reject the certificate of a server that is valid for more than 825 days.
pub const SERVER_DAYS: u32 = 730;
/// Name in the certificates of all nodes. A gRPC client checks one name for all of its addresses.
const SHARED_NAME: &str = "plimsoll.internal";

/// A certificate and its key, in PEM.
pub struct Certified {
    pub certificate: String,
    pub key: String,
}

/// Returns a new authority, and a certificate of it for each host.
pub fn issue<'a>(
    hosts: impl Iterator<Item = &'a str>,
) -> Result<(Certified, Vec<Certified>), Error> {
    // A client that trusts two clusters finds each authority by its name.
    let name = format!("Plimsoll cluster {:08x}", fastrand::u32(..));
    let mut authority = fields(&name, Vec::new(), AUTHORITY_DAYS)?;
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let key = KeyPair::generate()?;
    let own =
        Certified { certificate: authority.self_signed(&key)?.pem(), key: key.serialize_pem() };
    let issuer = Issuer::new(authority, key);

    let certify = |host: &str| {
        let names = vec![host.trim_end_matches('.').to_owned(), SHARED_NAME.to_owned()];
        let mut server = fields("Plimsoll node", names, SERVER_DAYS)?;
        server.is_ca = IsCa::ExplicitNoCa;
        server.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        server.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        Ok(Certified {
            certificate: server.signed_by(&key, &issuer)?.pem(),
            key: key.serialize_pem(),
        })
    };
    Ok((own, hosts.map(certify).collect::<Result<_, Error>>()?))
}

fn fields(name: &str, hosts: Vec<String>, days: u32) -> Result<CertificateParams, Error> {
    let mut fields = CertificateParams::new(hosts)?;
    fields.distinguished_name.push(DnType::CommonName, name);
    let now =
        rcgen::date_time_ymd(1970, 1, 1) + SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    // The clock of a client may be behind.
    (fields.not_before, fields.not_after) = (now - DAY, now + days * DAY);
    Ok(fields)
}
