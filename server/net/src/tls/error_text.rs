//! Why a certificate or a chain is not accepted, in the texts of Go's `crypto/tls` and `crypto/x509`.

use std::fmt;
use std::sync::Arc;

use rustls::pki_types::{ServerName, UnixTime};
use rustls::{AlertDescription, CertificateError, Error, OtherError};
use time::OffsetDateTime;

/// Formats an error of a TLS connection as Go does.
pub fn io_error_text(error: &std::io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(error) => error_text(error),
        None if error.kind() == std::io::ErrorKind::UnexpectedEof => "EOF".to_owned(),
        None => error.to_string(),
    }
}

/// Formats a handshake error with Go's text, or with rustls's if Go has no equivalent.
pub fn error_text(error: &Error) -> String {
    match error {
        Error::AlertReceived(alert) => format!("remote error: tls: {}", alert_text(*alert)),
        Error::NoCertificatesPresented => "tls: client didn't provide a certificate".to_owned(),
        Error::InvalidMessage(_) => "tls: first record does not look like a TLS handshake".to_owned(),
        Error::InvalidCertificate(CertificateError::Other(why)) if why.0.is::<Rejection>() => {
            format!("tls: failed to verify certificate: {}", why.0)
        }
        Error::InvalidCertificate(why) => {
            format!("tls: failed to verify certificate: x509: {}", certificate_error_text(why))
        }
        other => format!("tls: {other}"),
    }
}

impl From<CertificateError> for Rejection {
    fn from(cause: CertificateError) -> Rejection {
        Rejection { text: format!("x509: {}", certificate_error_text(&cause)), cause: Some(cause) }
    }
}

/// Returns an error of rustls if that loses nothing of the text. [`error_text`] formats either kind.
impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Error {
        Error::InvalidCertificate(match &rejection.cause {
            Some(cause) if Rejection::from(cause.clone()).text == rejection.text => cause.clone(),
            _ => CertificateError::Other(OtherError(Arc::new(rejection))),
        })
    }
}

fn certificate_error_text(error: &CertificateError) -> String {
    let expired = "certificate has expired or is not yet valid";
    match error {
        // A bad signature means a CA with the same name but another key.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "certificate signed by unknown authority".to_owned()
        }
        CertificateError::Expired | CertificateError::NotValidYet => expired.to_owned(),
        CertificateError::ExpiredContext { time, not_after } => {
            format!("{expired}: current time {} is after {}", date(*time), date(*not_after))
        }
        CertificateError::NotValidYetContext { time, not_before } => {
            format!("{expired}: current time {} is before {}", date(*time), date(*not_before))
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "certificate specifies an incompatible key usage".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            name_mismatch_text(expected, presented)
        }
        other => other.to_string(),
    }
}

/// `presented` has the names as `DnsName("localhost")` and `IpAddress(127.0.0.1)`.
fn name_mismatch_text(expected: &ServerName<'_>, presented: &[String]) -> String {
    let of = |kind: &str| {
        let names = presented.iter().filter_map(|name| name.strip_prefix(kind)?.strip_suffix(')'));
        names.map(|name| name.trim_matches(['(', '"'])).collect::<Vec<_>>().join(", ")
    };
    let host = expected.to_str();
    let (names, is_address) = match expected {
        ServerName::IpAddress(_) => (of("IpAddress"), true),
        _ => (of("DnsName"), false),
    };
    match (names.is_empty(), is_address) {
        (true, true) => {
            format!("cannot validate certificate for {host} because it doesn't contain any IP SANs")
        }
        (true, false) => format!("certificate is not valid for any names, but wanted to match {host}"),
        (false, _) => format!("certificate is valid for {names}, not {host}"),
    }
}

fn date(time: UnixTime) -> String {
    let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
    let Ok(time) = OffsetDateTime::from_unix_timestamp(seconds) else { return format!("{seconds} s") };
    let (year, month, day) = (time.year(), u8::from(time.month()), time.day());
    format!("{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}Z", time.hour(), time.minute(), time.second())
}

fn alert_text(alert: AlertDescription) -> String {
    let known = match alert {
        AlertDescription::UnexpectedMessage => "unexpected message",
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::UnsupportedCertificate => "unsupported certificate",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateUnknown => "unknown certificate",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::AccessDenied => "access denied",
        AlertDescription::DecodeError => "error decoding message",
        AlertDescription::DecryptError => "error decrypting message",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::InsufficientSecurity => "insufficient security level",
        AlertDescription::InternalError => "internal error",
        AlertDescription::UnrecognisedName => "unrecognized name",
        AlertDescription::CertificateRequired => "certificate required",
        AlertDescription::NoApplicationProtocol => "no application protocol",
        other => return format!("alert({})", u8::from(other)),
    };
    known.to_owned()
}

/// A rejected certificate. The text is Go's where Go has one, and names the certificate at fault.
#[derive(Clone, thiserror::Error)]
#[error("{text}")]
pub struct Rejection {
    /// The closest error of rustls, if there is one.
    pub(crate) cause: Option<CertificateError>,
    pub(crate) text: String,
}

impl Rejection {
    pub(crate) fn new(text: impl Into<String>) -> Rejection {
        Rejection { cause: None, text: text.into() }
    }

    pub(crate) fn with_context(self, context: impl fmt::Display) -> Rejection {
        Rejection { text: format!("{} ({context})", self.text), ..self }
    }

    /// An error that makes rustls send the alert that a Go server sends for this rejection.
    pub fn alert(&self) -> Error {
        Error::InvalidCertificate(match &self.cause {
            Some(CertificateError::UnknownIssuer) => CertificateError::UnknownIssuer,
            Some(CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. }) => {
                CertificateError::Expired
            }
            // The alert is `bad_certificate`.
            _ => CertificateError::BadEncoding,
        })
    }
}

/// rustls displays errors of other crates with `Debug`.
impl fmt::Debug for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
