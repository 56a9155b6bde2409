//! The flags that describe the new member, shared by all restore commands.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Instant;

use api::graven::MemberRecord;
use base::threads::CoreCount;
use net::discovery;
use replication::{Identity, InitialMember};
use state::compression::Compression;
use state::recovery::{self, Revisions};
use state::snapshot;
use state::snapshot::{Compacted, InitialLog, NewMember};

use crate::cli::{Exit, Flag, Invocation, Kind, Mode, switch, text_flag, write_err};
use crate::utl::log;

pub(crate) const DATA_DIR: Flag = text_flag("data-dir", "Path to the output data directory");
pub(crate) const WAL_DIR: Flag =
    text_flag("wal-dir", "Path to the WAL directory (use --data-dir if none given)");
pub(crate) const CLUSTER: Flag = Flag::new(
    "initial-cluster",
    Kind::Text("default=http://localhost:2380"),
    "Initial cluster configuration for restore bootstrap",
);
pub(crate) const TOKEN: Flag = Flag::new(
    "initial-cluster-token",
    Kind::Text("etcd-cluster"),
    "Initial cluster token for the etcd cluster during restore bootstrap",
);
pub(crate) const PEER_URLS: Flag = Flag::new(
    "initial-advertise-peer-urls",
    Kind::Text("http://localhost:2380"),
    "List of this member's peer URLs to advertise to the rest of the cluster",
);
pub(crate) const NAME: Flag = Flag::new("name", Kind::Text("default"), "Human-readable name for this member");
pub(crate) const BUMP: Flag =
    Flag::new("bump-revision", Kind::Uint(0), "How much to increase the latest revision after restore");
pub(crate) const MARK_COMPACTED: Flag = switch(
    "mark-compacted",
    "Mark the latest revision after restore as the point of scheduled compaction (required if --bump-revision > 0, disallowed otherwise)",
);
pub(crate) const COMPRESSION: Flag = switch(
    "compression",
    "Compress values while restoring, so that the disk needs no room for all of them uncompressed",
);
pub(crate) const UNCOMPRESSED_PREFIXES: Flag = Flag::new(
    "uncompressed-prefixes",
    Kind::List(&[]),
    "With --compression: the member's prefixes of keys that are never compressed, besides /registry/secrets/",
);

pub(crate) struct Destination {
    pub(crate) data_dir: PathBuf,
    pub(crate) wal_dir: Option<PathBuf>,
    pub(crate) beginning: InitialLog,
    pub(crate) compacted: Compacted,
    /// How many of the last entries in the restored state are not known to be committed.
    pub(crate) uncommitted: u64,
    /// `None` under etcd's names, which give the cluster etcd's id and do only what the flags say.
    revisions: Option<Revisions>,
    compression: Compression,
}

impl Destination {
    pub(crate) fn of(invocation: &Invocation<'_>) -> Result<Destination, Exit> {
        let flags = &invocation.flags;
        let raise = i64::try_from(flags.uint(BUMP.name)).unwrap_or(i64::MAX);
        let compacted = match (raise, flags.bool(MARK_COMPACTED.name)) {
            (0, false) => Compacted::AsSaved,
            (1.., true) => Compacted::AfterRaisingBy(raise),
            _ => return Err(Exit::bad_args("--mark-compacted required if --revision-bump > 0")),
        };
        let [name, data_dir, initial, token, urls] =
            [NAME, DATA_DIR, CLUSTER, TOKEN, PEER_URLS].map(|flag| flags.text(flag.name));
        if data_dir.is_empty() && name.contains('/') {
            let name = base::text::quote(name.as_bytes());
            return Err(Exit::bad_args(format!(
                "--name {name} leads out of this directory: give --data-dir"
            )));
        }
        let prefixes = flags.list(UNCOMPRESSED_PREFIXES.name).join(",");
        // The default data directory of a member with that name.
        let ending = if invocation.mode() == Mode::Native { "graven" } else { "etcd" };
        // A bump is a minimum: by itself it may stay below the revisions of an earlier recovery.
        let is_planned = flags.is_changed(BUMP.name) && raise == 0;
        let revisions = if is_planned { Revisions::Kept } else { Revisions::Skipped };
        Ok(Destination {
            revisions: (invocation.mode() == Mode::Native).then_some(revisions),
            data_dir: if data_dir.is_empty() { format!("{name}.{ending}").into() } else { data_dir.into() },
            wal_dir: invocation.path_flag(WAL_DIR.name),
            beginning: cluster(name, initial, token, urls).map_err(Exit::error)?,
            compacted,
            uncommitted: 0,
            compression: Compression::of_flags(flags.bool(COMPRESSION.name), &prefixes),
        })
    }

    /// Creates the directories and an empty store.
    pub(crate) fn begin(&self) -> Result<NewMember, state::snapshot::Error> {
        let mut new = NewMember::begin(&self.data_dir, self.wal_dir.as_deref())?;
        new.store().set_cores(CoreCount::from_environment());
        if let Some(settings) = self.compression.of_database() {
            new.compress(settings);
        }
        Ok(new)
    }

    /// Lets a member start on the restored store. Returns the id of its cluster.
    pub(crate) fn complete(mut self, mut new: NewMember) -> Result<u64, state::snapshot::Error> {
        if self.revisions == Some(Revisions::Skipped) {
            state::lost_revisions::set_uncommitted(new.store(), self.uncommitted)?;
        }
        if let Some(revisions) = self.revisions {
            recovery::begin_cluster(new.store(), &mut self.beginning, revisions, base::text::since_epoch())?;
        }
        let cluster_id = self.beginning.identity.cluster_id;
        new.complete(self.beginning)?;
        if self.revisions == Some(Revisions::Skipped) {
            write_err(&format!(
                "the new cluster {cluster_id:x} continues at a far higher revision, so that none is used twice; if no \
                 write is lost, --bump-revision 0 keeps the revisions\n"
            ));
        }
        if self.revisions.is_none() {
            log::warn(
                "a client that has seen a later revision than the restored one will miss changes; if writes were lost, \
                 or Graven has recovered this cluster before, restore with gravenutl, which skips those revisions",
                &[],
            );
        }
        Ok(cluster_id)
    }
}

/// Derives the cluster of a restored member from the same flags that bootstrap a new member.
///
/// Validates in etcd's order and with its error texts.
fn cluster(name: &str, initial: &str, token: &str, advertised: &str) -> Result<InitialLog, String> {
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
