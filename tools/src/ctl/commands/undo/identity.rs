//! `--expect-cluster`, which binds the command of a plan to the cluster on which the plan was made.
//!
//! The command cannot name the endpoints if they come from the environment, and they may lead elsewhere in another
//! shell. The cluster ID alone is not enough either: clusters that were started with the same flags have the same one.

use std::fmt;
use std::str::FromStr;

use api::etcdserverpb as pb;
use prost::Message as _;

use super::super::history::Prefix;
use super::pages::Pages;
use super::plan::fingerprint;
use super::source::members;
use crate::cli::Exit;

/// The keys that are hashed at each revision.
const SAMPLE_KEYS: usize = 100;

/// Written as `ID[-MEMBER[-KEYS]]`, in hexadecimal. A part that is left out is not compared.
#[derive(Clone, Copy)]
pub(super) struct Identity {
    cluster_id: u64,
    /// A hash of one member's ID and client URLs. The other members may change.
    member: Option<u64>,
    /// A hash of the first keys below the prefix, at the plan's revisions.
    keys: Option<u64>,
}

impl Identity {
    /// Identifies the cluster by its ID and members. Fails if it is not the expected one.
    pub(super) fn of_cluster(
        prefix: &Prefix<'_>,
        cluster_id: u64,
        expected: Option<Identity>,
    ) -> Result<Identity, Exit> {
        if let Some(id) = expected.map(|expected| expected.cluster_id).filter(|id| *id != cluster_id) {
            return Err(other_cluster(prefix, format_args!("has the ID {cluster_id:x}, not {id:x}")));
        }
        let started = members(prefix)?.into_iter().filter(|member| !member.client_urls.is_empty());
        let hashes: Vec<u64> = started.map(hash_member).collect();
        let member = expected.and_then(|expected| expected.member);
        if member.is_some_and(|member| !hashes.contains(&member)) {
            return Err(other_cluster(prefix, "has the same ID, but other members or client URLs"));
        }
        Ok(Identity { cluster_id, member: member.or(hashes.into_iter().min()), keys: None })
    }

    /// Adds the keys at these revisions of the cluster's history. Fails if they are not the expected ones.
    pub(super) fn add_keys(
        &mut self,
        prefix: &Prefix<'_>,
        revisions: &[i64],
        expected: Option<Identity>,
    ) -> Result<(), Exit> {
        let mut sample = Vec::new();
        for &revision in revisions {
            let mut pages = Pages::new(prefix, None, revision);
            for _ in 0..SAMPLE_KEYS {
                let Some(kv) = pages.next()? else { break };
                sample.extend(fingerprint(&kv.encode_to_vec()));
            }
        }
        self.keys = Some(short_hash(&sample));
        if expected.is_some_and(|expected| expected.keys.is_some() && expected.keys != self.keys) {
            return Err(other_cluster(prefix, "has the same ID, but other keys at these revisions"));
        }
        Ok(())
    }
}

impl FromStr for Identity {
    type Err = Exit;

    fn from_str(text: &str) -> Result<Identity, Exit> {
        let parts: Result<Vec<_>, _> = text.split('-').map(|part| u64::from_str_radix(part, 16)).collect();
        match parts.as_deref() {
            Ok([cluster_id, rest @ ..]) if rest.len() <= 2 => Ok(Identity {
                cluster_id: *cluster_id,
                member: rest.first().copied(),
                keys: rest.get(1).copied(),
            }),
            _ => Err(Exit::bad_args(
                "--expect-cluster needs the value from a plan, or a cluster ID in hexadecimal",
            )),
        }
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.cluster_id)?;
        [self.member, self.keys]
            .into_iter()
            .map_while(|hash| hash)
            .try_for_each(|hash| write!(f, "-{hash:08x}"))
    }
}

fn hash_member(mut member: pb::Member) -> u64 {
    member.client_urls.sort();
    short_hash(format!("{:x} {}", member.id, member.client_urls.join(" ")).as_bytes())
}

fn short_hash(bytes: &[u8]) -> u64 {
    let [a, b, c, d, ..] = fingerprint(bytes);
    u32::from_be_bytes([a, b, c, d]).into()
}

fn other_cluster(prefix: &Prefix<'_>, difference: impl fmt::Display) -> Exit {
    Exit::error(format_args!(
        "this command is for another cluster or plan: the cluster at {} {difference}. Nothing was changed. Use the \
         endpoints of the plan (check ETCDCTL_ENDPOINTS), or leave out --expect-cluster and --yes to see a plan for this \
         cluster",
        prefix.session.client.endpoints().join(",")
    ))
}
