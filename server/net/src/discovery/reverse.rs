//! Finds all host names of an IP address, as Go's resolver does. `getnameinfo` returns only one, but a pod has a name
//! for each of its services.

use std::io;
use std::net::IpAddr;

use simple_dns::rdata::RData;
use simple_dns::{Packet, TYPE};

use crate::discovery::dns::Resolver;

/// Returns the names of an address in `/etc/hosts` or, if it has none there, in DNS. They have no trailing dot.
///
/// # Errors
/// If no name server responds, or all fail.
pub fn reverse_lookup(address: IpAddr) -> io::Result<Vec<String>> {
    let hosts = std::fs::read("/etc/hosts").unwrap_or_default();
    lookup(address, &String::from_utf8_lossy(&hosts), &Resolver::from_system()).map_err(io::Error::other)
}

fn lookup(address: IpAddr, hosts: &str, resolver: &Resolver) -> Result<Vec<String>, String> {
    let address = address.to_canonical();
    let names: Vec<String> = hosts.lines().flat_map(|line| names_in_line(line, address)).collect();
    if names.is_empty() { resolver.query(&pointer_name(address), TYPE::PTR, pointers) } else { Ok(names) }
}

fn names_in_line(line: &str, address: IpAddr) -> impl Iterator<Item = String> {
    let mut fields = line.split('#').next().unwrap_or_default().split_whitespace();
    let listed = fields.next().and_then(|field| field.parse::<IpAddr>().ok());
    let is_match = listed.is_some_and(|listed| listed.to_canonical() == address);
    fields.filter(move |_| is_match).map(|name| name.trim_end_matches('.').to_owned())
}

fn pointer_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => {
            let [a, b, c, d] = address.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa")
        }
        IpAddr::V6(address) => {
            let nibbles = address.octets().into_iter().rev().flat_map(|byte| [byte & 0xf, byte >> 4]);
            nibbles.map(|nibble| format!("{nibble:x}.")).collect::<String>() + "ip6.arpa"
        }
    }
}

/// Skips invalid names. A label with a dot in it could pass for a name in another domain.
fn pointers(response: &Packet<'_>) -> Result<Vec<String>, String> {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
    let names = response.answers.iter().filter_map(|record| match &record.rdata {
        RData::PTR(name) if name.get_labels().iter().all(|label| label.as_ref().iter().all(is_allowed)) => {
            Some(name.to_string())
        }
        _ => None,
    });
    Ok(names.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::discovery::testing::name_server;

    #[test]
    fn returns_all_names_from_the_hosts_file_or_else_from_dns() {
        let v6 = format!("b.a.{}8.b.d.0.1.0.0.2.ip6.arpa", "0.".repeat(22));
        let server = name_server(&[
            ("1.0.0.10.in-addr.arpa", 0, 0, "hidden.example"),
            ("2.0.0.10.in-addr.arpa", 0, 0, "pod.clients.svc"),
            ("2.0.0.10.in-addr.arpa", 0, 0, "m2.db.svc"),
            (&v6, 0, 0, "m3.db.svc"),
        ]);
        let resolver = Resolver::with_server(server, Vec::new());
        let hosts =
            "10.0.0.1 m1\tm1.db.svc. # not.this\n# 10.0.0.2 nor.this\n10.0.0.10 other\n10.0.0.1 again\n";
        for (address, expected) in [
            ("10.0.0.1", &["m1", "m1.db.svc", "again"][..]),
            ("::ffff:10.0.0.2", &["pod.clients.svc", "m2.db.svc"]),
            ("2001:db8::ab", &["m3.db.svc"]),
            ("10.0.0.3", &[]),
        ] {
            assert_eq!(lookup(address.parse().unwrap(), hosts, &resolver).unwrap(), expected, "{address}");
        }
    }
}
