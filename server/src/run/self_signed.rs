//! Self-signed certificates for `--auto-tls`: traffic is encrypted, but not authenticated.

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};
use tracing::{info, warn};

use crate::config::SelfSigned;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// Certificates cannot express a five-digit year.
const MAX_YEARS: u32 = 1000;

/// Writes a certificate and its key, unless both exist.
pub(super) fn make(certificate: &Path, key: &Path, made: &SelfSigned) -> Result<()> {
    if certificate.exists() && key.exists() {
        return Ok(());
    }
    let hosts: Vec<String> = made.hosts.iter().filter(|host| !host.is_empty()).cloned().collect();
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    let now = SystemTime::now();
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
    let pair = KeyPair::generate()?;
    let text = params.self_signed(&pair)?.pem();
    let dir = certificate.parent().context("the path has no parent directory")?;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let write = |path: &Path, mode, text: &str| {
        files::write_atomic(path, mode, text.as_bytes())
            .with_context(|| format!("cannot write {}", path.display()))
    };
    write(certificate, 0o644, &text)?;
    info!(path = %certificate.display(), "created cert file");
    write(key, 0o600, &pair.serialize_pem())?;
    info!(path = %key.display(), "created key file");
    Ok(())
}
