//! The extensions that Go knows. A malformed one makes the certificate invalid, even if verification does not use it.

use std::collections::HashSet;
use std::net::IpAddr;

use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::rfc5280;

use crate::tls::der::{Der, INTEGER, OCTET_STRING, OID, SEQUENCE, constructed, oid_text, primitive};
use crate::tls::general_name::{
    DNS_NAME, EMAIL_ADDRESS, IP_ADDRESS, Mailbox, URI, Uri, ascii, ip_address, is_domain_constraint,
};

/// OIDs are in their encoded form.
#[derive(Debug, Default)]
pub(crate) struct Extensions<'a> {
    /// `None` without basic constraints.
    pub(crate) is_ca: Option<bool>,
    pub(crate) max_path_length: Option<usize>,
    /// The key usage lists some usages, but not the signing of certificates.
    pub(crate) forbids_signing_certificates: bool,
    /// Empty allows any usage.
    pub(crate) extended_key_usages: Vec<&'a [u8]>,
    pub(crate) subject_key_id: &'a [u8],
    pub(crate) authority_key_id: &'a [u8],
    pub(crate) names: AlternativeNames<'a>,
    pub(crate) name_constraints: Option<NameConstraints<'a>>,
    pub(crate) policies: Vec<&'a [u8]>,
    /// Pairs of the issuer's policy and the subject's.
    pub(crate) policy_mappings: Vec<(&'a [u8], &'a [u8])>,
    /// Each is the number of certificates that may follow before the rule applies.
    pub(crate) require_explicit_policy: Option<usize>,
    pub(crate) inhibit_policy_mapping: Option<usize>,
    pub(crate) inhibit_any_policy: Option<usize>,
    /// The first critical extension that is unknown, or whose contents are of an unknown kind.
    pub(crate) unhandled_critical: Option<&'a [u8]>,
}

#[derive(Debug, Default)]
pub(crate) struct AlternativeNames<'a> {
    /// `None` without the extension.
    pub(crate) encoding: Option<&'a [u8]>,
    pub(crate) hosts: Vec<&'a str>,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) emails: Vec<&'a str>,
    pub(crate) uris: Vec<Uri<'a>>,
}

#[derive(Debug, Default)]
pub(crate) struct NameConstraints<'a> {
    pub(crate) permitted: Subtrees<'a>,
    pub(crate) excluded: Subtrees<'a>,
}

#[derive(Debug, Default)]
pub(crate) struct Subtrees<'a> {
    pub(crate) hosts: Vec<&'a str>,
    pub(crate) ranges: Vec<IpRange>,
    pub(crate) email_domains: Vec<&'a str>,
    pub(crate) mailboxes: HashSet<Mailbox>,
    pub(crate) uri_domains: Vec<&'a str>,
    has_unknown_kind: bool,
}

/// `base` may have bits set beyond the prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IpRange {
    pub(crate) base: IpAddr,
    pub(crate) prefix_bits: u32,
}

enum Handled {
    Yes,
    No,
    /// Known, and RFC 5280 forbids marking it as critical.
    NeverCritical,
}

impl<'a> Extensions<'a> {
    pub(super) fn parse(mut list: Der<'a>) -> Result<Extensions<'a>, String> {
        let (mut parsed, mut seen) = (Extensions::default(), HashSet::new());
        while !list.is_empty() {
            let fields = list
                .enter(SEQUENCE)
                .and_then(|mut fields| Some((fields.oid()?, fields.flag()?, fields.enter(OCTET_STRING)?)));
            let (oid, is_critical, value) = fields.ok_or("malformed extension")?;
            if !seen.insert(oid) {
                return Err(format!("certificate contains duplicate extension with OID {:?}", oid_text(oid)));
            }
            match parsed.add(oid, value).ok_or_else(|| format!("malformed extension {}", oid_text(oid)))? {
                Handled::No if is_critical => _ = parsed.unhandled_critical.get_or_insert(oid),
                Handled::NeverCritical if is_critical => {
                    return Err(format!("extension {} incorrectly marked critical", oid_text(oid)));
                }
                _ => {}
            }
        }
        Ok(parsed)
    }

    fn add(&mut self, oid: &[u8], mut value: Der<'a>) -> Option<Handled> {
        // Go ignores a negative number of certificates.
        let count = |number: Option<i64>| usize::try_from(number?).ok();
        let Ok(oid) = ObjectIdentifier::from_bytes(oid) else { return Some(Handled::No) };
        match oid {
            rfc5280::ID_CE_BASIC_CONSTRAINTS => {
                let mut fields = value.enter(SEQUENCE)?;
                self.is_ca = Some(fields.flag()?);
                self.max_path_length = fields.optional(INTEGER, |fields, tag| count(fields.integer(tag)))?;
            }
            rfc5280::ID_CE_KEY_USAGE => {
                const KNOWN_USAGES: usize = 9;
                const KEY_CERT_SIGN: usize = 5;
                let bits = value.bit_string()?;
                self.forbids_signing_certificates =
                    bits.bits().take(KNOWN_USAGES).any(|bit| bit) && bits.get(KEY_CERT_SIGN) != Some(true);
            }
            rfc5280::ID_CE_EXT_KEY_USAGE => {
                self.extended_key_usages = value.enter(SEQUENCE)?.list(Der::oid)?
            }
            rfc5280::ID_CE_SUBJECT_ALT_NAME => return self.names.read(value),
            rfc5280::ID_CE_NAME_CONSTRAINTS => {
                return self.name_constraints.insert(<_>::default()).read(value);
            }
            rfc5280::ID_CE_CERTIFICATE_POLICIES => {
                let mut seen = HashSet::new();
                let policy =
                    |list: &mut Der<'a>| list.enter(SEQUENCE)?.big_oid().filter(|oid| seen.insert(*oid));
                self.policies = value.enter(SEQUENCE)?.list(policy)?;
            }
            rfc5280::ID_CE_POLICY_MAPPINGS => {
                self.policy_mappings = value.enter(SEQUENCE)?.list(|list| {
                    let mut pair = list.enter(SEQUENCE)?;
                    Some((pair.contents(OID)?, pair.contents(OID)?))
                })?;
            }
            rfc5280::ID_CE_POLICY_CONSTRAINTS => {
                let mut fields = value.enter(SEQUENCE)?;
                self.require_explicit_policy = count(fields.optional(primitive(0), Der::integer)?);
                self.inhibit_policy_mapping = count(fields.optional(primitive(1), Der::integer)?);
            }
            rfc5280::ID_CE_INHIBIT_ANY_POLICY => {
                self.inhibit_any_policy = count(Some(value.integer(INTEGER)?))
            }
            rfc5280::ID_CE_CRL_DISTRIBUTION_POINTS => {
                _ = value.enter(SEQUENCE)?.list(skip_distribution_point)?
            }
            rfc5280::ID_CE_SUBJECT_KEY_IDENTIFIER => {
                self.subject_key_id = value.contents(OCTET_STRING)?;
                return Some(Handled::NeverCritical);
            }
            rfc5280::ID_CE_AUTHORITY_KEY_IDENTIFIER => {
                let id = value.enter(SEQUENCE)?.optional(primitive(0), Der::contents)?;
                self.authority_key_id = id.unwrap_or_default();
                return Some(Handled::NeverCritical);
            }
            rfc5280::ID_PE_AUTHORITY_INFO_ACCESS => {
                value.enter(SEQUENCE)?.list(|list| {
                    let mut fields = list.enter(SEQUENCE)?;
                    Some((fields.oid()?, fields.optional(URI, Der::contents)?))
                })?;
                return Some(Handled::NeverCritical);
            }
            _ => return Some(Handled::No),
        }
        Some(Handled::Yes)
    }
}

fn skip_distribution_point(list: &mut Der<'_>) -> Option<()> {
    if let Some(mut name) = list.enter(SEQUENCE)?.optional(constructed(0), Der::enter)? {
        let mut full_names = name.enter(constructed(0))?;
        while full_names.optional(URI, Der::contents)?.is_some() {}
    }
    Some(())
}

impl<'a> AlternativeNames<'a> {
    fn read(&mut self, mut value: Der<'a>) -> Option<Handled> {
        self.encoding = Some(value.0);
        let mut handled = Handled::No;
        for name in value.enter(SEQUENCE)?.list(Der::any)? {
            match name.tag {
                DNS_NAME => self.hosts.push(ascii(name.contents)?),
                IP_ADDRESS => self.addresses.push(ip_address(name.contents)?),
                EMAIL_ADDRESS => self.emails.push(ascii(name.contents)?),
                URI => self.uris.push(Uri::parse(ascii(name.contents)?)?),
                _ => continue,
            }
            handled = Handled::Yes;
        }
        Some(handled)
    }
}

impl<'a> NameConstraints<'a> {
    fn read(&mut self, mut value: Der<'a>) -> Option<Handled> {
        let mut fields = value.enter(SEQUENCE)?;
        let permitted = fields.optional(constructed(0), Der::enter)?.unwrap_or(Der(&[]));
        let excluded = fields.optional(constructed(1), Der::enter)?.unwrap_or(Der(&[]));
        if !value.is_empty() || !fields.is_empty() || permitted.is_empty() && excluded.is_empty() {
            return None;
        }
        permitted.list(|list| self.permitted.add(list))?;
        excluded.list(|list| self.excluded.add(list))?;
        Some(if self.permitted.has_unknown_kind || self.excluded.has_unknown_kind {
            Handled::No
        } else {
            Handled::Yes
        })
    }
}

impl<'a> Subtrees<'a> {
    fn add(&mut self, list: &mut Der<'a>) -> Option<()> {
        let name = list.enter(SEQUENCE)?.any()?;
        let domain = || ascii(name.contents).filter(|domain| is_domain_constraint(domain));
        match name.tag {
            DNS_NAME => self.hosts.push(domain()?),
            IP_ADDRESS => self.ranges.push(IpRange::parse(name.contents)?),
            EMAIL_ADDRESS if name.contents.contains(&b'@') => {
                self.mailboxes.insert(Mailbox::parse(ascii(name.contents)?)?);
            }
            EMAIL_ADDRESS => self.email_domains.push(domain()?),
            URI => self.uri_domains.push(domain().filter(|domain| domain.parse::<IpAddr>().is_err())?),
            _ => self.has_unknown_kind = true,
        }
        Some(())
    }
}

impl IpRange {
    /// Parses an address followed by a mask of the same length.
    fn parse(bytes: &[u8]) -> Option<IpRange> {
        let (base, mask) = bytes.split_at(bytes.len() / 2);
        let mask = match (ip_address(mask)?, base.len() == mask.len()) {
            (IpAddr::V4(mask), true) => u128::from(mask.to_bits()) << 96,
            (IpAddr::V6(mask), true) => mask.to_bits(),
            (_, false) => return None,
        };
        let prefix_bits = Some(mask.leading_ones()).filter(|bits| *bits == mask.count_ones())?;
        Some(IpRange { base: ip_address(base)?, prefix_bits })
    }
}
