//! Decides whether a presented chain is trusted, with the verdict of Go's `crypto/tls` and `crypto/x509`.
//!
//! A leaf is accepted if it is itself a trust anchor, or if a path leads from it through some of the presented
//! certificates, in any order, to an anchor. An anchor is checked like any other link, except for its signature:
//!
//! ```text
//!                                          leaf    intermediate   anchor
//!   validity period, critical extensions   yes     yes            yes       search.rs
//!   may sign, path length                  -       yes            yes       search.rs
//!   extended key usage                     yes     yes            yes       here
//!   name constraints                       -       yes            yes       name_constraints.rs
//!   policies                               yes     yes            -         here
//! ```
//!
//! The only chains that Go accepts and this module rejects have a key that `PublicKey::unsupported` describes.
//! `tests/compat/go/chains` compares the two.

mod name_constraints;
mod search;

use std::collections::{HashMap, HashSet};

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, DistinguishedName};
use x509_cert::der::oid::db::rfc5280;

use crate::tls::certificate::{Extensions, ParsedCertificate};
use crate::tls::error_text::Rejection;
use crate::tls::signature::{Curve, PublicKey};

/// The side that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// A server.
    Server,
    /// A client.
    Client,
}

/// The certificates that the other side has sent in a handshake. All are well-formed.
#[derive(Debug)]
pub struct PresentedChain<'a>(Vec<ParsedCertificate<'a>>);

impl<'a> PresentedChain<'a> {
    /// Parses the certificates.
    ///
    /// # Errors
    /// If any is malformed, even one that no path needs, or if the leaf's key is not supported.
    pub fn parse(
        leaf: &'a CertificateDer<'_>,
        intermediates: &'a [CertificateDer<'_>],
    ) -> Result<PresentedChain<'a>, Rejection> {
        let parse = |(index, der): (usize, &'a [u8])| {
            let certificate = ParsedCertificate::parse(der).map_err(|rejection| {
                rejection.with_context(format_args!("certificate {} of the chain", index + 1))
            })?;
            // Go rejects any chain with an oversized key, or with a point that is not on its curve. No library here
            // checks points on P-224.
            let key = &certificate.public_key;
            if index == 0 || key.is_oversized() || matches!(key, PublicKey::Ecdsa { curve: Curve::P224, .. })
            {
                search::check_key(&certificate)?;
            }
            Ok(certificate)
        };
        let all = std::iter::once(&leaf[..]).chain(intermediates.iter().map(|der| &der[..]));
        all.enumerate().map(parse).collect::<Result<_, _>>().map(PresentedChain)
    }

    /// The other side's own certificate.
    pub fn leaf(&self) -> &ParsedCertificate<'a> {
        &self.0[0]
    }

    /// All certificates, starting with the leaf.
    pub fn certificates(&self) -> &[ParsedCertificate<'a>] {
        &self.0
    }
}

/// The trusted certificates.
#[derive(Debug, Default)]
pub struct TrustAnchors {
    /// Each list is in the order of the file.
    by_subject: HashMap<Vec<u8>, Vec<CertificateDer<'static>>>,
    subjects: Vec<DistinguishedName>,
}

impl TrustAnchors {
    /// Trusts these certificates. With none, every chain is rejected.
    ///
    /// # Errors
    /// If a certificate is malformed.
    pub fn new(certificates: Vec<CertificateDer<'static>>) -> Result<TrustAnchors, Rejection> {
        let mut anchors = TrustAnchors::default();
        for (index, der) in certificates.into_iter().enumerate() {
            anchors
                .add(der)
                .map_err(|error| error.with_context(format_args!("certificate {} of the file", index + 1)))?;
        }
        Ok(anchors)
    }

    /// Trusts those of the certificates that are well-formed, as Go does with the system's roots.
    pub(crate) fn skipping_malformed(certificates: Vec<CertificateDer<'static>>) -> TrustAnchors {
        let mut anchors = TrustAnchors::default();
        certificates.into_iter().for_each(|der| drop(anchors.add(der)));
        anchors
    }

    fn add(&mut self, der: CertificateDer<'static>) -> Result<(), Rejection> {
        let subject = ParsedCertificate::parse(&der)?.subject.to_vec();
        let same_subject = self.by_subject.entry(subject.clone()).or_default();
        if same_subject.is_empty() {
            self.subjects.push(subject.into());
        }
        if !same_subject.contains(&der) {
            same_subject.push(der);
        }
        Ok(())
    }

    /// The subjects of the anchors, which a server sends so that a client can choose its certificate.
    pub fn subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    /// Checks that the chain is trusted for `side` at the time `now`; without one, dates do not count. The caller checks
    /// the leaf's names.
    ///
    /// # Errors
    /// If no valid path leads to an anchor, or if the search for one exceeds Go's limit of 100 signatures.
    pub fn verify(
        &self,
        chain: &PresentedChain<'_>,
        side: Side,
        now: impl Into<Option<UnixTime>>,
    ) -> Result<(), Rejection> {
        let (leaf, now) = (chain.leaf(), now.into());
        search::check_certificate(leaf, now)?;
        if self.with_subject(leaf.subject).iter().any(|anchor| **anchor == *leaf.der) {
            return check_path(&[leaf], side);
        }
        let issuers: HashSet<&[u8]> = chain.0.iter().map(|certificate| certificate.issuer).collect();
        let anchors: Vec<ParsedCertificate<'_>> = issuers
            .into_iter()
            .flat_map(|issuer| self.with_subject(issuer))
            .map(|der| ParsedCertificate::parse(der).expect("`add` has parsed it"))
            .collect();
        search::find_path(leaf, &chain.0[1..], &anchors, now, &|path| check_path(path, side))
    }

    fn with_subject(&self, subject: &[u8]) -> &[CertificateDer<'static>] {
        self.by_subject.get(subject).map_or(&[], Vec::as_slice)
    }
}

/// Applies the rules that need the whole path, which starts with the leaf and ends with the anchor.
fn check_path(path: &[&ParsedCertificate<'_>], side: Side) -> Result<(), Rejection> {
    check_policies(path)?;
    check_extended_key_usage(path, side)?;
    name_constraints::check(path)
}

fn check_extended_key_usage(path: &[&ParsedCertificate<'_>], side: Side) -> Result<(), Rejection> {
    let needed = match side {
        Side::Server => rfc5280::ID_KP_SERVER_AUTH,
        Side::Client => rfc5280::ID_KP_CLIENT_AUTH,
    };
    let allows =
        |usage: &&[u8]| *usage == needed.as_bytes() || *usage == rfc5280::ANY_EXTENDED_KEY_USAGE.as_bytes();
    let forbids = |certificate: &&ParsedCertificate<'_>| {
        let usages = &certificate.extensions.extended_key_usages;
        !usages.is_empty() && !usages.iter().any(allows)
    };
    let incompatible = || Rejection::from(CertificateError::InvalidPurpose);
    match path.iter().position(forbids) {
        None => Ok(()),
        Some(0) => Err(incompatible()),
        Some(index) => Err(incompatible().with_context(format_args!("CA {}", path[index].label()))),
    }
}

/// 2.5.29.32.0.
const ANY_POLICY: &[u8] = &[0x55, 0x1d, 0x20, 0x00];

type Policies<'a> = HashSet<&'a [u8]>;

/// Certificate policies (RFC 5280, section 6.1).
///
/// TLS asks for no particular policy, so a path fails only if a certificate requires an explicit policy and none is
/// valid for the leaf. For that verdict the deepest level of the RFC's policy tree is enough.
///
/// `path` starts with the leaf and ends with the anchor, whose policy extensions do not count.
fn check_policies(path: &[&ParsedCertificate<'_>]) -> Result<(), Rejection> {
    let [leaf, intermediates @ .., _anchor] = path else { return Ok(()) };
    let invalid =
        |why: &str| Err(Rejection::new(format!("x509: no valid chains built: invalid policies: {why}")));
    // The policies that the next certificate may assert. `None` once a certificate has asserted none at all.
    let mut expected = Some(Policies::from([ANY_POLICY]));
    // The numbers of certificates until each rule applies.
    let [mut until_explicit, mut until_no_mapping, mut until_no_any] = [path.len(); 3];
    for ca in intermediates.iter().rev() {
        let (extensions, is_self_issued) = (&ca.extensions, ca.issuer == ca.subject);
        expected = valid_policies(expected, extensions, until_no_any > 0 || is_self_issued);
        if let Some(policies) = &mut expected {
            let mappings = &extensions.policy_mappings;
            if until_no_mapping == 0 {
                mappings.iter().for_each(|(from, _)| _ = policies.remove(from));
            } else if mappings.iter().any(|(from, to)| *from == ANY_POLICY || *to == ANY_POLICY) {
                return invalid(&format!("CA {} maps anyPolicy", ca.label()));
            } else {
                apply_mappings(policies, mappings);
            }
        }
        for (until, limit) in [
            (&mut until_explicit, extensions.require_explicit_policy),
            (&mut until_no_mapping, extensions.inhibit_policy_mapping),
            (&mut until_no_any, extensions.inhibit_any_policy),
        ] {
            *until = until.saturating_sub(usize::from(!is_self_issued)).min(limit.unwrap_or(usize::MAX));
        }
    }
    let is_required = until_explicit <= 1 || leaf.extensions.require_explicit_policy == Some(0);
    let valid = valid_policies(expected, &leaf.extensions, until_no_any > 0).unwrap_or_default();
    match is_required && valid.is_empty() {
        true => invalid("the chain requires an explicit policy, and none is valid for all its certificates"),
        false => Ok(()),
    }
}

/// Those of a certificate's policies that are valid under its issuer.
fn valid_policies<'a>(
    expected: Option<Policies<'a>>,
    extensions: &Extensions<'a>,
    may_assert_any: bool,
) -> Option<Policies<'a>> {
    let expected = expected.filter(|_| !extensions.policies.is_empty())?;
    let is_valid = |policy: &&[u8]| {
        *policy != ANY_POLICY && (expected.contains(policy) || expected.contains(ANY_POLICY))
    };
    let mut valid: Policies<'a> = extensions.policies.iter().copied().filter(is_valid).collect();
    if may_assert_any && extensions.policies.contains(&ANY_POLICY) {
        valid.extend(expected);
    }
    Some(valid)
}

fn apply_mappings<'a>(policies: &mut Policies<'a>, mappings: &[(&'a [u8], &'a [u8])]) {
    let mut targets: HashMap<&[u8], Vec<&'a [u8]>> = HashMap::new();
    for (from, to) in
        mappings.iter().filter(|(from, _)| policies.contains(from) || policies.contains(ANY_POLICY))
    {
        targets.entry(from).or_default().push(to);
    }
    policies.retain(|policy| !targets.contains_key(policy));
    policies.extend(targets.into_values().flatten());
}
