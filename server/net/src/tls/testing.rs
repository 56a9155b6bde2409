//! CAs, certificates and revocation lists for tests.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, IsCa,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber, SigningKey, date_time_ymd,
};
use rustls::pki_types::CertificateDer;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Encode, Tag};

use crate::tls::der::{Der, SEQUENCE};

/// A CA that issues certificates.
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
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        TestCa(CertifiedIssuer::self_signed(ca_params("authority", adjust), key).expect("a CA certificate"))
    }

    /// Issues a CA with this common name, and with parameters changed by `adjust`.
    pub fn intermediate_with(&self, name: &str, adjust: impl FnOnce(&mut CertificateParams)) -> TestCa {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        TestCa(CertifiedIssuer::signed_by(ca_params(name, adjust), key, &self.0).expect("a CA certificate"))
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
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let certificate = params.signed_by(&key, &self.0).expect("a certificate").pem();
        Identity { certificate, key: key.serialize_pem() }
    }

    /// Issues a version 1 certificate with this common name.
    pub fn version_1_identity(&self, name: &str) -> Identity {
        let Identity { certificate, key } = self.identity(name);
        let der = crate::tls::certificates(certificate.as_bytes()).expect("a certificate").remove(0);
        let fields = Der(&der).enter(SEQUENCE).and_then(|mut outer| outer.enter(SEQUENCE)?.list(Der::any));
        let fields: Vec<&[u8]> = fields.expect("fields").iter().map(|field| field.encoding).collect();
        let [_version, kept @ .., _extensions] = &fields[..] else { unreachable!("version 3 has both") };
        let encode = |tag, parts: &[&[u8]]| {
            AnyRef::new(tag, &parts.concat()).and_then(|any| any.to_der()).expect("DER")
        };
        let signed = encode(Tag::Sequence, kept);
        let signature = encode(Tag::BitString, &[&[0], &self.0.key().sign(&signed).expect("a signature")]);
        let base64 = BASE64_STANDARD.encode(encode(Tag::Sequence, &[&signed, kept[1], &signature]));
        Identity {
            certificate: format!("-----BEGIN CERTIFICATE-----\n{base64}\n-----END CERTIFICATE-----\n"),
            key,
        }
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

fn ca_params(name: &str, adjust: impl FnOnce(&mut CertificateParams)) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    adjust(&mut params);
    params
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
    let builder = ClientConfig::builder_with_provider(Arc::new(super::provider()))
        .with_protocol_versions(versions)
        .expect("known versions")
        .with_root_certificates(roots);
    let mut config = match identity {
        None => builder.with_no_client_auth(),
        Some(Identity { certificate, key }) => {
            let pair = crate::tls::parse_key_pair(certificate.as_bytes(), key.as_bytes()).expect("a pair");
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)))
        }
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    config
}
