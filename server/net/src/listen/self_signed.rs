//! Self-signed certificates for `--auto-tls`: traffic is encrypted, but not authenticated.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};
use tracing::{info, warn};

use crate::tls;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// Certificates cannot express a five-digit year.
const MAX_YEARS: u32 = 1000;

/// The parameters of a self-signed certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelfSigned {
    /// The hosts for which it is valid.
    pub hosts: Vec<String>,
    /// Its validity in years.
    pub years: u64,
}

/// Writes a certificate and its key, unless both exist and the certificate is within its validity period.
pub fn make(certificate: &Path, key: &Path, made: &SelfSigned) -> Result<()> {
    let now = SystemTime::now();
    if certificate.exists() && key.exists() {
        if !is_outdated(certificate, now) {
            return Ok(());
        }
        warn!(path = %certificate.display(), "replacing a self-signed certificate that is not valid at this time");
        // After a crash between the two writes below, the old key must not be paired with the new certificate.
        fs::remove_file(key).with_context(|| format!("cannot remove {}", key.display()))?;
    }
    let hosts: Vec<String> = made.hosts.iter().filter(|host| !host.is_empty()).cloned().collect();
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    let end = now + DAY * 365 * u32::try_from(made.years).unwrap_or(u32::MAX).min(MAX_YEARS);
    (params.not_before, params.not_after) = (now.into(), end.into());
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages =
        vec![KeyUsagePurpose::KeyEncipherment, KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::CrlSign];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    warn!(
        certificate_validity_bound_not_after = %params.not_after,
        "automatically generate certificates"
    );
    let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let text = params.self_signed(&pair)?.pem();
    let dir = certificate.parent().context("the path has no parent directory")?;
    base::files::create_dirs_on(&base::files::OsDisk, dir)?;
    let write = |path: &Path, text: &str| {
        base::files::write_atomic(path, text.as_bytes())
            .with_context(|| format!("cannot write {}", path.display()))
    };
    write(certificate, &text)?;
    info!(path = %certificate.display(), "created cert file");
    write(key, &pair.serialize_pem())?;
    info!(path = %key.display(), "created key file");
    Ok(())
}

/// False for a file without a certificate, which the listener reports when it loads the file.
fn is_outdated(path: &Path, now: SystemTime) -> bool {
    let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().cast_signed();
    let chain = tls::read(path).and_then(|text| tls::certificates(&text)).unwrap_or_default();
    let first = chain.first().and_then(|der| tls::Certificate::parse(der));
    first.is_some_and(|first| !(first.valid.0..=first.valid.1).contains(&now))
}
