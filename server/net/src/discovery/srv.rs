//! etcd's SRV records: `_etcd-client` for clients and `_etcd-server` for members. The suffix `-ssl` marks TLS, and a
//! further `-NAME` selects one of several clusters in a domain.

use simple_dns::TYPE;
use tracing::{info, warn};

use crate::discovery::Error;
use crate::discovery::dns::{self, QueryError, Record, Resolver};
use crate::discovery::hosts::addresses;

/// A client endpoint from an SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientRecord {
    /// With a scheme.
    pub url: String,
    /// Clients use the lowest priority that they can reach.
    pub priority: u16,
    /// The share of the connections within a priority.
    pub weight: u16,
}

/// Returns the client endpoints of a domain, in the order in which to try them.
///
/// # Errors
/// If both lookups fail.
pub fn client_endpoints(resolver: &Resolver, domain: &str, cluster: &str) -> Result<Vec<String>, Error> {
    Ok(client_records(resolver, domain, cluster)?.into_iter().map(|record| record.url).collect())
}

/// Like [`client_endpoints`], with priorities and weights.
///
/// # Errors
/// If both lookups fail.
pub fn client_records(resolver: &Resolver, domain: &str, cluster: &str) -> Result<Vec<ClientRecord>, Error> {
    let (mut endpoints, mut errors) = (Vec::new(), Vec::new());
    for (service, scheme) in services("etcd-client", cluster) {
        match lookup(resolver, &service, domain) {
            Ok(found) => endpoints.extend(found.iter().map(|one| ClientRecord {
                url: format!("{scheme}://{}:{}", one.target, one.port),
                priority: one.priority,
                weight: one.weight,
            })),
            Err(why) => errors.push(why),
        }
    }
    match errors.as_slice() {
        [secure, plain] => Err(Error::Dns(format!("dns lookup errors: {secure} and {plain}"))),
        _ => Ok(endpoints),
    }
}

/// Returns the members of a domain in the format of `--initial-cluster`. The member at `peer_urls` gets `name`. The
/// others get numbers until they publish their names.
///
/// A record whose target does not resolve yet is included, because a member that omitted it would compute a different
/// cluster id.
///
/// # Errors
/// If both lookups fail, or no record matches this member.
pub fn members_in_dns(
    resolver: &Resolver,
    domain: &str,
    cluster: &str,
    name: &str,
    peer_urls: &[String],
) -> Result<String, Error> {
    let (mut urls, mut errors) = (Vec::new(), Vec::new());
    for (service, scheme) in services("etcd-server", cluster) {
        let url = |one: &Record| format!("{scheme}://{}:{}", one.target.trim_end_matches('.'), one.port);
        match lookup(resolver, &service, domain) {
            Ok(found) => urls.extend(found.iter().map(url)),
            Err(why) => errors.push(format!("error querying DNS SRV records for {service} {why}")),
        }
    }
    if urls.is_empty() {
        return Err(Error::Dns(errors.join("\n")));
    }
    let (own, others): (Vec<_>, Vec<_>) =
        urls.iter().partition(|url| peer_urls.iter().any(|own| is_own(url, own)));
    if own.is_empty() {
        return Err(Error::NotInRecords(name.to_owned()));
    }
    let numbers = (0_u32..).map(|number| number.to_string()).filter(|number| number != name);
    let others = numbers.zip(others).map(|(number, url)| format!("{number}={url}"));
    let members: Vec<_> = own.iter().map(|url| format!("{name}={url}")).chain(others).collect();
    for node in &members {
        info!(node, "got bootstrap from DNS for etcd-server");
    }
    Ok(members.join(","))
}

fn is_own(found: &str, own: &str) -> bool {
    if found == own {
        return true;
    }
    let [theirs, ours] = [found, own].map(|url| addresses(url).unwrap_or_default());
    let is_here = theirs.iter().any(|address| ours.contains(address));
    if is_here && found.starts_with("https") != own.starts_with("https") {
        warn!("bootstrap at {found} from DNS has scheme mismatch with expected peer {own}");
        return false;
    }
    is_here
}

/// The TLS and the plaintext service name, each with its URL scheme.
fn services(kind: &str, cluster: &str) -> [(String, &'static str); 2] {
    let suffix = if cluster.is_empty() { String::new() } else { format!("-{cluster}") };
    [(format!("_{kind}-ssl{suffix}"), "https"), (format!("_{kind}{suffix}"), "http")]
}

/// The error text is Go's.
fn lookup(resolver: &Resolver, service: &str, domain: &str) -> Result<Vec<Record>, String> {
    let name = format!("{service}._tcp.{domain}");
    servers(resolver, &name).map_err(|why| {
        let server = resolver.config.servers.first().map_or_else(String::new, ToString::to_string);
        format!("lookup {name} on {server}: {why}")
    })
}

/// Returns the records of a service in the order in which to try them. As in Go, a failed query does not end the
/// search, and the error is that of the last name. A name with records ends it, even if their targets are invalid.
fn servers(resolver: &Resolver, service: &str) -> Result<Vec<Record>, String> {
    let mut failure = None;
    for name in resolver.config.candidates(service) {
        match resolver.query(&name, TYPE::SRV, dns::records) {
            Ok(records) if !records.is_empty() => {
                return Ok(order_by_priority_and_weight(records, |below| rand::random_range(0..below)));
            }
            Err(why @ QueryError::InvalidTargets) => return Err(why.to_string()),
            other => failure = other.err().map(|why| why.to_string()),
        }
    }
    Err(failure.unwrap_or_else(|| "no such host".to_owned()))
}

/// Sorts by priority, and randomly by weight within a priority. `pick(n)` returns a number below `n`.
fn order_by_priority_and_weight(mut records: Vec<Record>, mut pick: impl FnMut(u32) -> u32) -> Vec<Record> {
    records.sort_by_key(|record| (record.priority, record.weight));
    for group in records.chunk_by_mut(|one, next| one.priority == next.priority) {
        let mut sum: u32 = group.iter().map(|record| u32::from(record.weight)).sum();
        for first in 0..group.len() {
            if sum == 0 {
                break;
            }
            let mut number = pick(sum);
            let chosen = group[first..].iter().position(|record| {
                let left = number.checked_sub(record.weight.into());
                number = left.unwrap_or(0);
                left.is_none()
            });
            group.swap(first, first + chosen.expect("the number is below the sum of their weights"));
            sum -= u32::from(group[first].weight);
        }
    }
    records
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_finds_itself_among_the_records() {
        let server = crate::discovery::testing::name_server(&[
            ("_etcd-server-ssl._tcp.a.example", 1, 1, "127.0.0.1"),
            ("_etcd-server._tcp.a.example", 1, 2, "127.0.0.1"),
            ("_etcd-server._tcp.a.example", 2, 3, "localhost"),
            ("_etcd-server-east._tcp.a.example", 1, 3, "127.0.0.1"),
        ]);
        let find = |cluster, own: &str| {
            members_in_dns(
                &Resolver::with_server(server, Vec::new()),
                "a.example",
                cluster,
                "1",
                &[own.to_owned()],
            )
            .unwrap_or_else(|error| error.to_string())
        };
        let own = "http://127.0.0.1:3";
        assert_eq!(find("", own), "1=http://localhost:3,0=https://127.0.0.1:1,2=http://127.0.0.1:2");
        assert_eq!(find("east", own), "1=http://127.0.0.1:3");
        assert!(
            find("west", own).starts_with("error querying DNS SRV records for _etcd-server-ssl-west lookup")
        );
        for other in ["http://127.0.0.1:4", "http://127.0.0.1:1"] {
            assert_eq!(find("", other), "cannot find local etcd member \"1\" in SRV records");
        }
    }

    #[test]
    fn the_search_follows_ndots_and_continues_after_a_failure() {
        let server = crate::discovery::testing::name_server(&[
            ("_s._tcp.a", 1, 1, "bare"),
            ("_s._tcp.a.pods.example", 1, 1, "searched"),
            ("_s._tcp.broken.example.pods.example", 1, 1, "after"),
            ("_s._tcp.wide.example", 1, 1, "edns"),
            ("_s._tcp.long.example", 1, 1, "tcp"),
        ]);
        let target = |ndots, name| {
            let mut resolver =
                Resolver::with_server(server, vec!["broken.example".into(), "pods.example".into()]);
            resolver.config.ndots = ndots;
            servers(&resolver, name).map_or_else(|why| why, |found| found[0].target.clone())
        };
        assert_eq!(target(1, "_s._tcp.a"), "bare.");
        assert_eq!(target(5, "_s._tcp.a"), "searched.");
        assert_eq!(target(5, "_s._tcp.a."), "bare.");
        assert_eq!(target(1, "_s._tcp.broken.example"), "after.");
        assert_eq!(target(1, "_s._tcp.b"), "no such host");
        assert_eq!(target(1, "_s._tcp.broken.example."), "server misbehaving");
        assert_eq!(target(1, "_s._tcp.wide.example."), "edns.");
        assert_eq!(target(1, "_s._tcp.long.example."), "tcp.");
    }

    #[test]
    fn invalid_targets_end_the_search() {
        let server = crate::discovery::testing::name_server(&[
            ("_s._tcp.a", 1, 1, "host/path"),
            ("_s._tcp.b", 1, 1, "host/path"),
            ("_s._tcp.b.pods.example", 1, 1, "searched"),
        ]);
        let resolver = Resolver::with_server(server, vec!["pods.example".into()]);
        for name in ["_s._tcp.a", "_s._tcp.b"] {
            assert_eq!(servers(&resolver, name), Err(QueryError::InvalidTargets.to_string()), "{name}");
        }
    }

    #[test]
    fn orders_records_by_priority_then_weight() {
        let record = |priority, weight| Record { priority, weight, port: 1, target: "a.".to_owned() };
        let records = || vec![record(2, 0), record(1, 10), record(1, 0), record(1, 30), record(2, 5)];
        let weights = |pick: fn(u32) -> u32| -> Vec<u16> {
            order_by_priority_and_weight(records(), pick).iter().map(|record| record.weight).collect()
        };
        assert_eq!(weights(|_| 0), [10, 30, 0, 5, 0]);
        assert_eq!(weights(|below| below - 1), [30, 10, 0, 5, 0]);
        assert_eq!(weights(|below| below / 4), [30, 10, 0, 5, 0]);
    }
}
