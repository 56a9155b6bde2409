//! Derives the cluster of a restored member from the same flags that bootstrap a new member.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use api::graven::MemberRecord;
use net::discovery;
use replication::{Identity, InitialMember};
use state::snapshot;
use state::snapshot::InitialLog;

/// Validates in etcd's order and with its error texts.
pub(super) fn cluster(
    name: &str,
    initial: &str,
    token: &str,
    advertised: &str,
) -> Result<InitialLog, String> {
    let mut advertised = advertised.split(',').map(peer_url).collect::<Result<Vec<_>, _>>()?;
    advertised.sort();
    let mut members = BTreeMap::<&str, Vec<String>>::new();
    for member in initial.split(',').filter(|member| !member.is_empty()) {
        let (name, url) = member.split_once('=').unwrap_or((member, ""));
        members.entry(name).or_default().push(peer_url(url)?);
    }
    members.values_mut().for_each(|urls| urls.sort());
    let own = members.get(name).ok_or_else(|| {
        format!(
            "couldn't find local name {} in the initial cluster configuration",
            base::text::quote(name.as_bytes())
        )
    })?;
    discovery::check_advertised(name, own, &advertised, Instant::now()).map_err(|error| error.to_string())?;
    let mut seen = BTreeSet::new();
    if !members.values().flatten().all(|url| seen.insert(url)) {
        let all: Vec<_> = members.iter().map(|(name, urls)| named(name, urls)).collect();
        return Err(format!("initial cluster {} has duplicate url", all.join(",")));
    }
    let member_id = snapshot::member_id(own, token, None);
    let initial = |(name, peer_urls): (&str, Vec<String>)| {
        let id = snapshot::member_id(&peer_urls, token, None);
        let record = MemberRecord { id, name: name.to_owned(), peer_urls, ..MemberRecord::default() };
        InitialMember { id, context: snapshot::encode_member(&record) }
    };
    // Each member writes the first log entries itself, so they must be identical on all members.
    let mut members: Vec<_> = members.into_iter().map(initial).collect();
    members.sort_by_key(|member| member.id);
    let cluster_id = snapshot::cluster_id(&members.iter().map(|member| member.id).collect::<Vec<_>>());
    Ok(InitialLog { identity: Identity { cluster_id, member_id }, members, requests: Vec::new() })
}

fn named(name: &str, urls: &[String]) -> String {
    urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",")
}

fn peer_url(url: &str) -> Result<String, String> {
    discovery::Url::parse(url.trim()).map(|url| url.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derives_the_same_ids_as_etcd() {
        let url = "http://localhost:2380";
        let cluster = cluster("default", &format!("default={url}"), "etcd-cluster", url).unwrap();
        let expected = Identity { cluster_id: 0xcdf8_1819_4e3a_8c32, member_id: 0x8e9e_05c5_2164_694d };
        assert_eq!(cluster.identity, expected);
    }

    #[test]
    fn the_initial_log_does_not_depend_on_member_order() {
        let a = cluster("a", "a=http://a:1,b=http://b:1,c=http://c:1", "t", "http://a:1").unwrap();
        let c = cluster("c", "c=http://c:1,b=http://b:1,a=http://a:1", "t", "http://c:1").unwrap();
        assert_eq!(a.members.len(), 3);
        assert_eq!(format!("{:?}", a.members), format!("{:?}", c.members));
        assert_eq!(a.identity.cluster_id, c.identity.cluster_id);
        assert_ne!(a.identity.member_id, c.identity.member_id);
    }

    #[test]
    fn rejects_contradictory_flags() {
        let url = "http://a:1";
        for (name, initial, advertised, expected) in [
            (
                "m",
                "default=http://a:1",
                url,
                "couldn't find local name \"m\" in the initial cluster configuration",
            ),
            ("m", "m=http://a:1/x", url, "URL must not contain a path: http://a:1/x"),
            ("m", "m=http://a", url, "URL address does not have the form \"host:port\": http://a"),
            ("m", "m=a:1", url, "URL scheme must be http, https, unix, or unixs: a:1"),
            (
                "m",
                "m=http://a:1,n=http://a:1",
                url,
                "initial cluster m=http://a:1,n=http://a:1 has duplicate url",
            ),
            (
                "m",
                "m=http://a:1,m=http://b:1",
                url,
                "--initial-cluster has m=http://b:1 but missing from --initial-advertise-peer-urls=http://a:1 \
                 (len([\"http://a:1\"]) != len([\"http://a:1\" \"http://b:1\"]))",
            ),
            (
                "m",
                "m=http://a:1",
                "http://a:1,http://c:1",
                "--initial-advertise-peer-urls has http://c:1 but missing from --initial-cluster=m=http://a:1,m=http://c:1",
            ),
        ] {
            assert_eq!(
                cluster(name, initial, "t", advertised).map(drop),
                Err(expected.to_owned()),
                "{initial}"
            );
        }
    }
}
