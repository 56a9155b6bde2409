//! Name constraints: a CA limits the alternative names of all certificates below it. As in Go, not their subjects.
//!
//! Constraints are sorted and searched, so the work grows with the sum of names and constraints and not their product.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::tls::certificate::{AlternativeNames, IpRange, NameConstraints, ParsedCertificate, Subtrees};
use crate::tls::error_text::Rejection;
use crate::tls::general_name::{Mailbox, is_domain};

/// `path` starts with the leaf and ends with the anchor.
pub(super) fn check(path: &[&ParsedCertificate<'_>]) -> Result<(), Rejection> {
    for (index, ca) in path.iter().enumerate().skip(1) {
        let Some(NameConstraints { permitted, excluded }) = &ca.extensions.name_constraints else { continue };
        let (permitted, excluded) = (NameSet::new(permitted), NameSet::new(excluded));
        for below in &path[..index] {
            check_names(&below.extensions.names, &permitted, &excluded).map_err(|why| {
                let text = "x509: a root or intermediate certificate is not authorized to sign for this name";
                Rejection::new(format!("{text}: {why} (CA {})", ca.label()))
            })?;
        }
    }
    Ok(())
}

fn check_names(
    names: &AlternativeNames<'_>,
    permitted: &NameSet<'_>,
    excluded: &NameSet<'_>,
) -> Result<(), String> {
    let check = |kind: &str, text: &str, name: Option<Name<'_>>| {
        let name = name.ok_or_else(|| format!("{kind} {text:?} cannot be matched against constraints"))?;
        if permitted.limits(&name) && !permitted.contains(&name) {
            return Err(format!("{kind} {text:?} is not permitted by any constraint"));
        }
        if excluded.contains(&name) || excluded.overlaps_wildcard(&name) {
            return Err(format!("{kind} {text:?} is excluded by a constraint"));
        }
        Ok(())
    };
    for address in &names.addresses {
        check("IP address", &address.to_string(), Some(Name::Address(*address)))?;
    }
    for host in &names.hosts {
        check("DNS name", host, is_domain(host).then_some(Name::Host(host)))?;
    }
    for uri in &names.uris {
        check("URI", uri.text, uri.domain().map(Name::UriDomain))?;
    }
    for email in &names.emails {
        check("email address", email, Mailbox::parse(email).map(Name::Email))?;
    }
    Ok(())
}

enum Name<'a> {
    Address(IpAddr),
    Host(&'a str),
    UriDomain(&'a str),
    Email(Mailbox),
}

/// The permitted or the excluded names of one CA.
struct NameSet<'a> {
    v4_ranges: RangeSet,
    v6_ranges: RangeSet,
    hosts: DomainSet,
    uri_domains: DomainSet,
    email_domains: DomainSet,
    mailboxes: &'a HashSet<Mailbox>,
}

impl<'a> NameSet<'a> {
    fn new(subtrees: &'a Subtrees<'_>) -> NameSet<'a> {
        let (v4_ranges, v6_ranges) = subtrees.ranges.iter().partition(|range| range.base.is_ipv4());
        NameSet {
            v4_ranges: RangeSet::new(v4_ranges),
            v6_ranges: RangeSet::new(v6_ranges),
            hosts: DomainSet::new(&subtrees.hosts),
            uri_domains: DomainSet::new(&subtrees.uri_domains),
            email_domains: DomainSet::new(&subtrees.email_domains),
            mailboxes: &subtrees.mailboxes,
        }
    }

    /// Whether the set has any constraint for this kind of name.
    fn limits(&self, name: &Name<'_>) -> bool {
        match name {
            Name::Address(_) => !self.v4_ranges.0.is_empty() || !self.v6_ranges.0.is_empty(),
            Name::Host(_) => !self.hosts.keys.is_empty(),
            Name::UriDomain(_) => !self.uri_domains.keys.is_empty(),
            Name::Email(_) => !self.email_domains.keys.is_empty() || !self.mailboxes.is_empty(),
        }
    }

    fn contains(&self, name: &Name<'_>) -> bool {
        match name {
            Name::Address(address @ IpAddr::V4(_)) => self.v4_ranges.contains(*address),
            Name::Address(address) => self.v6_ranges.contains(*address),
            Name::Host(host) => self.hosts.contains(host),
            Name::UriDomain(domain) => self.uri_domains.contains(domain),
            Name::Email(mailbox) => {
                self.mailboxes.contains(mailbox) || self.email_domains.contains(&mailbox.domain)
            }
        }
    }

    fn overlaps_wildcard(&self, name: &Name<'_>) -> bool {
        match name {
            Name::Address(_) => false,
            Name::Host(host) => self.hosts.overlaps_wildcard(host),
            Name::UriDomain(domain) => self.uri_domains.overlaps_wildcard(domain),
            Name::Email(mailbox) => self.email_domains.overlaps_wildcard(&mailbox.domain),
        }
    }
}

/// `example.com` covers itself and its subdomains, `.example.com` only the subdomains, and the empty name everything.
struct DomainSet {
    /// Sorted, and none covers another.
    keys: Vec<Vec<u8>>,
    /// The keys without the label that is leftmost in the domain.
    parents: HashSet<Vec<u8>>,
}

/// A dot in a key. It sorts first, so that the subdomains of a domain follow it directly.
const DOT: u8 = 0;

impl DomainSet {
    fn new(domains: &[&str]) -> DomainSet {
        let mut keys: Vec<Vec<u8>> = domains.iter().map(|domain| key(domain)).collect();
        keys.sort();
        keys.dedup_by(|later, earlier| covers(earlier, later));
        let parents = keys.iter().filter_map(|key| parent(key)).map(<[u8]>::to_vec).collect();
        DomainSet { keys, parents }
    }

    fn contains(&self, domain: &str) -> bool {
        let key = key(domain);
        self.keys[..self.keys.partition_point(|own| *own <= key)].last().is_some_and(|own| covers(own, &key))
    }

    /// Whether the domain is a wildcard that can stand for a name in the set.
    fn overlaps_wildcard(&self, domain: &str) -> bool {
        domain.starts_with('*') && parent(&key(domain)).is_some_and(|parent| self.parents.contains(parent))
    }
}

/// The domain backwards and in lower case.
fn key(domain: &str) -> Vec<u8> {
    domain.bytes().rev().map(|byte| if byte == b'.' { DOT } else { byte.to_ascii_lowercase() }).collect()
}

fn parent(key: &[u8]) -> Option<&[u8]> {
    Some(&key[..key.iter().rposition(|byte| *byte == DOT)?])
}

fn covers(constraint: &[u8], key: &[u8]) -> bool {
    let is_boundary = |byte: Option<&u8>| byte.is_none_or(|byte| *byte == DOT);
    key.strip_prefix(constraint)
        .is_some_and(|rest| is_boundary(constraint.last()) || is_boundary(rest.first()))
}

/// Ranges of one address family. They are sorted by their base as written, as in Go, which matters if a base has bits
/// set beyond its prefix.
struct RangeSet(Vec<IpRange>);

impl RangeSet {
    fn new(mut ranges: Vec<IpRange>) -> RangeSet {
        ranges.sort();
        ranges.dedup_by(|later, earlier| {
            in_range(earlier, later.base) && in_range(earlier, last_address(later))
        });
        RangeSet(ranges)
    }

    fn contains(&self, address: IpAddr) -> bool {
        let index = self.0.partition_point(|range| range.base < address);
        self.0.get(index).is_some_and(|range| range.base == address)
            || self.0.get(index.saturating_sub(1)).is_some_and(|range| in_range(range, address))
    }
}

fn last_address(range: &IpRange) -> IpAddr {
    match range.base {
        IpAddr::V4(base) => (base | Ipv4Addr::from_bits(u32::MAX.unbounded_shr(range.prefix_bits))).into(),
        IpAddr::V6(base) => (base | Ipv6Addr::from_bits(u128::MAX.unbounded_shr(range.prefix_bits))).into(),
    }
}

/// As in Go, IPv4-mapped addresses are only in IPv4-mapped ranges.
fn in_range(range: &IpRange, address: IpAddr) -> bool {
    last_address(range) == last_address(&IpRange { base: address, ..*range })
        && range.base.to_canonical().is_ipv4() == address.to_canonical().is_ipv4()
}
