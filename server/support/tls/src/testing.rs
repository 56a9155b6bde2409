//! CAs, certificates and revocation lists for tests.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, IsCa,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
};
use rustls::crypto::ring::default_provider;
use rustls::pki_types::CertificateDer;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};

pub use crate::deprecated::test_names::*;

/// A self-signed CA that issues certificates.
pub struct TestCa(CertifiedIssuer<'static, KeyPair>);

/// A certificate and its key in PEM form.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The certificate.
    pub certificate: String,
    /// Its key.
    pub key: String,
}

impl Default for TestCa {
    fn default() -> TestCa {
        TestCa::new()
    }
}

impl TestCa {
    /// Creates a CA with a new key.
    pub fn new() -> TestCa {
        TestCa::new_with(|_| {})
    }

    /// Like `new`, with parameters changed by `adjust`.
    pub fn new_with(adjust: impl FnOnce(&mut CertificateParams)) -> TestCa {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        adjust(&mut params);
        let key = KeyPair::generate().expect("a key");
        TestCa(CertifiedIssuer::self_signed(params, key).expect("a CA certificate"))
    }

    /// The CA certificate in DER format.
    pub fn der(&self) -> &CertificateDer<'static> {
        self.0.der()
    }

    /// The CA certificate in PEM format.
    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// The CA's own certificate and key.
    pub fn own_identity(&self) -> Identity {
        Identity { certificate: self.0.pem(), key: self.0.key().serialize_pem() }
    }

    /// Issues a certificate with this common name for `localhost` and 127.0.0.1.
    pub fn identity(&self, name: &str) -> Identity {
        self.identity_with(name, |_| {})
    }

    /// Issues a certificate with this common name for these host names and IP addresses.
    pub fn identity_at(&self, name: &str, hosts: &[&str]) -> Identity {
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let names = CertificateParams::new(hosts).expect("names and addresses").subject_alt_names;
        self.identity_with(name, |params| params.subject_alt_names = names)
    }

    /// Like `identity`, with parameters changed by `adjust`.
    pub fn identity_with(&self, name: &str, adjust: impl FnOnce(&mut CertificateParams)) -> Identity {
        let hosts = ["localhost", "127.0.0.1"].map(str::to_owned);
        let mut params = CertificateParams::new(hosts).expect("a name and an address");
        params.distinguished_name.push(DnType::CommonName, name);
        adjust(&mut params);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.0).expect("a certificate").pem();
        Identity { certificate, key: key.serialize_pem() }
    }

    /// Issues a revocation list for these serial numbers, in DER format.
    pub fn crl(&self, serials: &[u64]) -> Vec<u8> {
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: date_time_ymd(2024, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2024, 1, 1),
            next_update: date_time_ymd(2024, 1, 2),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.0).expect("a list").der().to_vec()
    }
}

impl Identity {
    /// Writes `NAME.crt` and `NAME.key` to `dir`.
    pub fn write(&self, dir: &Path, name: &str) {
        fs::write(dir.join(format!("{name}.crt")), &self.certificate).expect("a file");
        fs::write(dir.join(format!("{name}.key")), &self.key).expect("a file");
    }
}

/// Builds a plain rustls client configuration that offers HTTP/2.
pub fn client_config(
    cas: &[&TestCa],
    identity: Option<&Identity>,
    versions: &[&'static SupportedProtocolVersion],
) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    for ca in cas {
        roots.add(ca.der().clone()).expect("a CA certificate");
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_protocol_versions(versions)
        .expect("known versions")
        .with_root_certificates(roots);
    let mut config = match identity {
        None => builder.with_no_client_auth(),
        Some(Identity { certificate, key }) => {
            let pair = crate::parse_key_pair(certificate.as_bytes(), key.as_bytes()).expect("a pair");
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)))
        }
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    config
}
