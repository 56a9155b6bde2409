//! The depth-first search for a path from a leaf to a trust anchor.
//!
//! Candidates are tried in Go's order and counted as in Go, so both give up on the same chains.

use std::collections::HashSet;
use std::time::Duration;

use rustls::CertificateError;
use rustls::pki_types::UnixTime;

use crate::tls::certificate::ParsedCertificate;
use crate::tls::der::oid_text;
use crate::tls::error_text::Rejection;

/// Bounds the signatures that are verified for one chain, the depth of the search and the number of complete paths.
const MAX_CANDIDATES: usize = 100;

type Link<'a> = &'a ParsedCertificate<'a>;

/// Succeeds with the first path of valid links that `check_path` accepts.
pub(super) fn find_path<'a>(
    leaf: Link<'a>,
    intermediates: &'a [ParsedCertificate<'a>],
    anchors: &'a [ParsedCertificate<'a>],
    now: Option<UnixTime>,
    check_path: &dyn Fn(&[Link<'a>]) -> Result<(), Rejection>,
) -> Result<(), Rejection> {
    let mut seen = HashSet::new();
    let mut search = Search {
        intermediates: intermediates.iter().filter(|certificate| seen.insert(certificate.der)).collect(),
        anchors: anchors.iter().collect(),
        now,
        check_path,
        path: vec![leaf],
        candidates: 0,
        failure: (Failure::NoIssuer, CertificateError::UnknownIssuer.into()),
    };
    if search.extend(leaf) { Ok(()) } else { Err(search.failure.1) }
}

/// Checks what applies to a certificate at any position in a path.
pub(super) fn check_certificate(
    certificate: &ParsedCertificate<'_>,
    now: Option<UnixTime>,
) -> Result<(), Rejection> {
    if let Some(oid) = certificate.extensions.unhandled_critical {
        return Err(Rejection::new(format!("x509: unhandled critical extension {}", oid_text(oid))));
    }
    let Some(now) = now else { return Ok(()) };
    let time = |seconds: i64| UnixTime::since_unix_epoch(Duration::from_secs(seconds.max(0).unsigned_abs()));
    let (not_before, not_after) = (time(certificate.not_before), time(certificate.not_after));
    if now < not_before {
        return Err(CertificateError::NotValidYetContext { time: now, not_before }.into());
    }
    // `now` is rounded down. Go compares fractions of a second, so a certificate expires as its last second begins.
    if now >= not_after {
        return Err(CertificateError::ExpiredContext { time: now, not_after }.into());
    }
    Ok(())
}

pub(super) fn check_key(certificate: &ParsedCertificate<'_>) -> Result<(), Rejection> {
    match certificate.public_key.unsupported() {
        None => Ok(()),
        Some(key) => Err(Rejection::new(format!("x509: certificate {} has {key}", certificate.label()))),
    }
}

/// Why a branch of the search failed. The first failure of the greatest kind is reported.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Failure {
    NoIssuer,
    WrongSignature,
    InvalidIssuer,
    InvalidPath,
    /// Go might have accepted this branch.
    UnsupportedKey,
    TooManyCandidates,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Anchor,
    Intermediate,
}

struct Search<'a, 'f> {
    intermediates: Vec<Link<'a>>,
    anchors: Vec<Link<'a>>,
    now: Option<UnixTime>,
    check_path: &'f dyn Fn(&[Link<'a>]) -> Result<(), Rejection>,
    /// Starts with the leaf.
    path: Vec<Link<'a>>,
    candidates: usize,
    failure: (Failure, Rejection),
}

impl<'a> Search<'a, '_> {
    /// Returns whether the path, which ends with `child`, can be completed.
    fn extend(&mut self, child: Link<'a>) -> bool {
        for role in [Role::Anchor, Role::Intermediate] {
            let pool = if role == Role::Anchor { &self.anchors } else { &self.intermediates };
            for issuer in possible_issuers(pool, child) {
                self.candidates += 1;
                if self.candidates > MAX_CANDIDATES {
                    let text =
                        "x509: signature check attempts limit reached while verifying certificate chain";
                    return self.fail(Failure::TooManyCandidates, Rejection::new(text));
                }
                if !self.path.iter().any(|link| is_same_entity(link, issuer))
                    && self.try_issuer(child, issuer, role)
                {
                    return true;
                }
            }
        }
        false
    }

    fn try_issuer(&mut self, child: Link<'a>, issuer: Link<'a>, role: Role) -> bool {
        if let Err((failure, rejection)) = self.check_link(child, issuer, role) {
            return self.fail(failure, rejection);
        }
        self.path.push(issuer);
        let is_complete = match role {
            Role::Intermediate => self.extend(issuer),
            Role::Anchor => match (self.check_path)(&self.path) {
                Ok(()) => true,
                Err(rejection) => self.fail(Failure::InvalidPath, rejection),
            },
        };
        self.path.pop();
        is_complete
    }

    fn check_link(&self, child: Link<'a>, issuer: Link<'a>, role: Role) -> Result<(), (Failure, Rejection)> {
        let unknown_authority = |why: &str| {
            Rejection::from(CertificateError::UnknownIssuer).with_context(format_args!(
                "possibly because of {why:?} while trying to verify candidate authority certificate {}",
                issuer.label()
            ))
        };
        let extensions = &issuer.extensions;
        // Versions 1 and 2 have no extensions. Such a certificate may sign only if it is an anchor.
        if !extensions.is_ca.unwrap_or(issuer.version < 3) || extensions.forbids_signing_certificates {
            let why = "x509: invalid signature: parent certificate cannot sign this kind of certificate";
            return Err((Failure::InvalidIssuer, unknown_authority(why)));
        }
        let algorithm = child.signature_algorithm.as_ref();
        let algorithm = *algorithm.map_err(|why| (Failure::InvalidIssuer, unknown_authority(why)))?;
        check_key(issuer).map_err(|rejection| (Failure::UnsupportedKey, rejection))?;
        if !issuer.public_key.verify(algorithm, child.signed, child.signature) {
            return Err((Failure::WrongSignature, unknown_authority("x509: signature verification failure")));
        }
        let invalid = |rejection: Rejection| {
            (Failure::InvalidIssuer, rejection.with_context(format_args!("CA {}", issuer.label())))
        };
        check_certificate(issuer, self.now).map_err(invalid)?;
        if role == Role::Intermediate && extensions.is_ca.is_none() {
            return Err(invalid(Rejection::new(
                "x509: certificate is not authorized to sign other certificates",
            )));
        }
        if extensions.max_path_length.is_some_and(|max| self.path.len() - 1 > max) {
            return Err(invalid(Rejection::new("x509: too many intermediates for path length constraint")));
        }
        Ok(())
    }

    /// Always returns false.
    fn fail(&mut self, failure: Failure, rejection: Rejection) -> bool {
        if failure > self.failure.0 {
            self.failure = (failure, rejection);
        }
        false
    }
}

/// The certificates with the name of the child's issuer. Key identifiers decide only their order.
fn possible_issuers<'a>(pool: &[Link<'a>], child: Link<'a>) -> Vec<Link<'a>> {
    let mut issuers: Vec<Link<'a>> =
        pool.iter().copied().filter(|issuer| issuer.subject == child.issuer).collect();
    let wanted = child.extensions.authority_key_id;
    issuers.sort_by_key(|issuer| match issuer.extensions.subject_key_id {
        id if id == wanted => 0,
        id if id.is_empty() || wanted.is_empty() => 1,
        _ => 2,
    });
    issuers
}

/// A path has each entity once, which ends the cycles of CAs that have signed each other.
fn is_same_entity(one: Link<'_>, other: Link<'_>) -> bool {
    one.subject == other.subject
        && one.public_key_info == other.public_key_info
        && one.extensions.names.encoding == other.extensions.names.encoding
}
