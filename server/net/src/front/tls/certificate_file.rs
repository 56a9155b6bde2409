//! Inspects a certificate file for problems that do not prevent loading it but make connections fail.

use std::path::{Path, PathBuf};

use time::OffsetDateTime;
use tracing::warn;

use crate::tls::{Bundle, Certificate, ParsedCertificate};

/// A warning is logged in the last tenth of a certificate's validity period, but not earlier than this.
const MAX_NOTICE_SECONDS: i64 = 30 * 24 * 3600;

/// What the certificates in a file are used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The chain that a listener presents.
    Server,
    /// The chain that the member presents when it connects to a peer.
    Client,
    /// The trusted CAs.
    Trust,
}

/// The end of the validity period of a certificate that is in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateExpiry {
    /// The file from which the certificate was loaded.
    pub file: PathBuf,
    /// The subject's common name.
    pub common_name: String,
    /// The serial number in hexadecimal.
    pub serial: String,
    /// The last second of validity, in Unix time.
    pub not_after: i64,
}

impl CertificateExpiry {
    /// Those of a PEM file, in its order. Empty if it cannot be read.
    pub fn of_file(path: &Path) -> Vec<CertificateExpiry> {
        CertificateFile::read(path, Purpose::Client).map(|file| file.expiries().collect()).unwrap_or_default()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Validity {
    NotYetValid,
    Valid,
    ExpiresSoon,
    Expired,
}

#[derive(Debug, PartialEq, Eq)]
struct Entry {
    expiry: CertificateExpiry,
    not_before: i64,
}

impl Entry {
    fn validity(&self, now: i64) -> Validity {
        let (first, last) = (self.not_before, self.expiry.not_after);
        if now > last {
            Validity::Expired
        } else if now < first {
            Validity::NotYetValid
        } else if last - now < ((last - first) / 10).min(MAX_NOTICE_SECONDS) {
            Validity::ExpiresSoon
        } else {
            Validity::Valid
        }
    }
}

/// One version of a certificate file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CertificateFile {
    path: PathBuf,
    entries: Vec<Entry>,
    /// Why the file has no certificate.
    absence: Option<String>,
    malformed_blocks: Vec<String>,
    /// Why the other side of a connection will reject the certificates.
    unsuitable: Option<String>,
}

/// The validity of each certificate when the log last mentioned it. `None` before the first check.
#[derive(Debug, Default)]
pub(super) struct Logged(Option<Vec<Validity>>);

impl CertificateFile {
    pub(super) fn read(path: &Path, purpose: Purpose) -> Result<CertificateFile, String> {
        let text = crate::tls::read(path)?;
        // Go parses every CA when it loads the file, but only the first certificate of a chain.
        if purpose == Purpose::Trust {
            crate::tls::certificates(&text).map_err(|why| format!("{}: {why}", path.display()))?;
        }
        let bundle = Bundle::parse(&text);
        let parsed: Vec<_> = bundle.certificates.iter().filter_map(|der| Certificate::parse(der)).collect();
        let entry = |certificate: &Certificate<'_>| Entry {
            not_before: certificate.valid.0,
            expiry: CertificateExpiry {
                file: path.to_owned(),
                common_name: certificate.common_name.clone(),
                serial: certificate.serial.iter().map(|byte| format!("{byte:02x}")).collect(),
                not_after: certificate.valid.1,
            },
        };
        let unparsable = bundle.certificates.iter().find_map(|der| ParsedCertificate::parse(der).err());
        let unsuitable = parsed.first().and_then(|first| unsuitable(first, purpose)).map(str::to_owned);
        Ok(CertificateFile {
            path: path.to_owned(),
            entries: parsed.iter().map(entry).collect(),
            absence: bundle.why_empty().map(str::to_owned),
            malformed_blocks: bundle.skipped.clone(),
            unsuitable: unparsable.map(|why| format!("Go cannot parse it: {why}")).or(unsuitable),
        })
    }

    /// Why this version must not replace `previous`. A failed or unfinished renewal leaves such files.
    pub(super) fn regression(&self, previous: &CertificateFile) -> Option<String> {
        let new_malformed = self.malformed_blocks.get(previous.malformed_blocks.len());
        let why = self.absence.as_ref().filter(|_| previous.absence.is_none()).or(new_malformed)?;
        Some(format!("{}: {why}", self.path.display()))
    }

    pub(super) fn expiries(&self) -> impl Iterator<Item = CertificateExpiry> {
        self.entries.iter().map(|entry| entry.expiry.clone())
    }

    /// Logs the problems that are new since the last call. `now` is in Unix time.
    pub(super) fn log_problems(&self, logged: &mut Logged, now: i64) {
        let path = self.path.display();
        let logged = logged.0.get_or_insert_with(|| {
            self.log_contents();
            vec![Validity::Valid; self.entries.len()]
        });
        for (entry, logged) in self.entries.iter().zip(logged) {
            let validity = entry.validity(now);
            let message = match validity {
                _ if std::mem::replace(logged, validity) == validity => continue,
                Validity::Valid => continue,
                Validity::NotYetValid => "certificate is not valid yet; check the clock",
                Validity::ExpiresSoon => "certificate expires soon; renew it",
                Validity::Expired => "certificate has expired; renew it",
            };
            let CertificateExpiry { common_name, serial, not_after, .. } = &entry.expiry;
            let [not_before, not_after] = [entry.not_before, *not_after].map(rfc3339);
            warn!(%path, common_name, serial, not_before, not_after, "{message}");
        }
    }

    fn log_contents(&self) {
        let path = self.path.display();
        if let Some(error) = &self.absence {
            return warn!(%path, error, "no CA is trusted, so every connection that needs a certificate fails");
        }
        for error in &self.malformed_blocks {
            warn!(%path, error, "skipped a malformed block in a certificate file");
        }
        if let Some(error) = &self.unsuitable {
            warn!(%path, error, "certificate is unsuitable for its use; have it issued again");
        }
    }
}

fn rfc3339(unix_time: i64) -> String {
    let Ok(time) = OffsetDateTime::from_unix_timestamp(unix_time) else { return unix_time.to_string() };
    format!("{}T{:02}:{:02}:{:02}Z", time.date(), time.hour(), time.minute(), time.second())
}

fn unsuitable(certificate: &Certificate<'_>, purpose: Purpose) -> Option<&'static str> {
    match purpose {
        Purpose::Server if !certificate.is_for_servers => Some("its extended key usage lacks serverAuth"),
        Purpose::Server if certificate.hosts.is_empty() && certificate.addresses.is_empty() => {
            Some("it has no subject alternative name, which clients verify instead of the common name")
        }
        Purpose::Client if !certificate.is_for_clients => {
            Some("its extended key usage lacks clientAuth, which a member needs to connect to its peers")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

    use super::*;
    use crate::tls::testing::TestCa;

    fn inspect(text: &str, purpose: Purpose) -> CertificateFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        CertificateFile::read(file.path(), purpose).unwrap()
    }

    #[test]
    fn the_notice_before_expiry_depends_on_the_lifetime() {
        const DAY: i64 = 24 * 3600;
        let mut entry = inspect(&TestCa::new().pem(), Purpose::Trust).entries.remove(0);
        for (lifetime, now, expected) in [
            (DAY, -1, Validity::NotYetValid),
            (DAY, 0, Validity::Valid),
            (DAY, DAY - 3 * 3600, Validity::Valid),
            (DAY, DAY - 2 * 3600, Validity::ExpiresSoon),
            (DAY, DAY, Validity::ExpiresSoon),
            (DAY, DAY + 1, Validity::Expired),
            (3650 * DAY, 3619 * DAY, Validity::Valid),
            (3650 * DAY, 3621 * DAY, Validity::ExpiresSoon),
        ] {
            (entry.not_before, entry.expiry.not_after) = (0, lifetime);
            assert_eq!(entry.validity(now), expected, "at {now} of {lifetime}");
        }
    }

    #[test]
    fn recognizes_certificates_that_the_other_side_rejects() {
        let ca = TestCa::new();
        let only = |usage| ca.identity_with("a", |params| params.extended_key_usages = vec![usage]);
        for (identity, expected) in [
            (ca.identity("a"), [false, false]),
            (only(ServerAuth), [false, true]),
            (only(ClientAuth), [true, false]),
            (ca.identity_at("a", &[]), [true, false]),
        ] {
            let is_unsuitable = |purpose| inspect(&identity.certificate, purpose).unsuitable.is_some();
            assert_eq!([Purpose::Server, Purpose::Client].map(is_unsuitable), expected);
        }
    }

    #[test]
    fn a_file_may_lose_a_ca_but_must_not_be_corrupt() {
        let (a, b) = (TestCa::new().pem(), TestCa::new().pem());
        let commented: String = b.lines().map(|line| format!("# {line}\n")).collect();
        let (both, truncated) = (a.clone() + &b, a.clone() + &b[..100]);
        for (previous, next, is_regression) in [
            (&both, &a, false),
            (&both, &(a.clone() + &commented), false),
            (&both, &String::new(), true),
            (&both, &truncated, true),
            (&both, &(a.trim_end().to_owned() + &b), true),
            (&truncated, &(b.clone() + &a[..100]), false),
            (&String::new(), &a, false),
        ] {
            let regression = inspect(next, Purpose::Trust).regression(&inspect(previous, Purpose::Trust));
            assert_eq!(regression.is_some(), is_regression, "{next}");
        }
    }
}
