//! What a member knows about its cluster before its database has the membership.
//!
//! It is stored in `member/first-peers` from before the log is created until a start finds the member in its database.
//! So a member that stops in between restarts with the same identity, regardless of its flags, and never as a new
//! cluster. A single-member cluster has no such file.

use std::path::Path;
use std::{fs, io};

use anyhow::{Context as _, Result};
use api::graven::MemberRecord;
use base::files;
use replication::{Bootstrap, Identity, InitialMember};
use serde::{Deserialize, Serialize};
use state::cluster::encode_member;

use super::peer_queries::members_from_json;

#[derive(Clone, Debug, PartialEq)]
pub(in crate::run) struct InitialPeers {
    pub(in crate::run) identity: Identity,
    pub(in crate::run) origin: Origin,
    /// Includes this member. For a new cluster they are sorted by id, because all founders must write the same log.
    pub(in crate::run) members: Vec<MemberRecord>,
}

/// How a member entered its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::run) enum Origin {
    /// A founder for which too few peers have confirmed that it never ran before.
    Unconfirmed,
    Founder,
    Joiner,
    /// It has quarantined corrupt files.
    Recovering,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    cluster_id: u64,
    member_id: u64,
    #[serde(rename = "standing")]
    origin: Origin,
    members: serde_json::Value,
}

impl InitialPeers {
    pub(in crate::run) fn read(path: &Path) -> Result<Option<InitialPeers>> {
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("cannot read {}", files::shown(path)))?,
        };
        let corrupt = || format!("{} is corrupt", files::shown(path));
        let Stored { cluster_id, member_id, origin, members } =
            serde_json::from_slice(&bytes).with_context(corrupt)?;
        let members = members_from_json(members.to_string().as_bytes())
            .context("it lists no members")
            .with_context(corrupt)?;
        Ok(Some(InitialPeers { identity: Identity { cluster_id, member_id }, origin, members }))
    }

    pub(in crate::run) fn keep(&self, path: &Path) -> Result<()> {
        self.keep_on(&files::OsDisk, path)
    }

    pub(in crate::run) fn keep_on(&self, disk: &dyn files::Disk, path: &Path) -> Result<()> {
        if self.members.len() <= 1 {
            return InitialPeers::forget(path);
        }
        files::write_atomic_on(disk, path, self.encode()?.as_bytes())
            .with_context(|| format!("cannot write {}", files::shown(path)))
    }

    pub(in crate::run) fn encode(&self) -> Result<String> {
        let Identity { cluster_id, member_id } = self.identity;
        let members = self.members.iter().map(|member| serde_json::from_slice(&encode_member(member)));
        let members = serde_json::Value::Array(members.collect::<Result<_, _>>()?);
        Ok(serde_json::to_string(&Stored { cluster_id, member_id, origin: self.origin, members })?)
    }

    pub(in crate::run) fn forget(path: &Path) -> Result<()> {
        match fs::remove_file(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.with_context(|| format!("cannot remove {}", files::shown(path))),
        }
    }

    pub(in crate::run) fn confirm(&mut self, path: &Path) -> Result<()> {
        if self.origin != Origin::Unconfirmed {
            return Ok(());
        }
        self.origin = Origin::Founder;
        self.keep(path)
    }

    /// Takes the identity from the log. If it differs from the one that the flags imply, the peers from the flags are
    /// wrong too.
    pub(in crate::run) fn adopt(&mut self, identity: Identity) {
        if identity != self.identity {
            self.identity = identity;
            self.members.clear();
        }
    }

    /// How to initialize an empty log.
    pub(in crate::run) fn bootstrap(&self) -> Bootstrap {
        let initial = |member: &MemberRecord| InitialMember { id: member.id, context: encode_member(member) };
        match self.origin {
            Origin::Joiner => Bootstrap::Join,
            Origin::Recovering => Bootstrap::Recover,
            Origin::Founder | Origin::Unconfirmed => {
                Bootstrap::New(self.members.iter().map(initial).collect())
            }
        }
    }

    pub(in crate::run) fn peer_urls_of_others(&self) -> Vec<String> {
        let others = self.members.iter().filter(|member| member.id != self.identity.member_id);
        others.flat_map(|member| member.peer_urls.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_rejects_a_truncated_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("first-peers");
        assert_eq!(InitialPeers::read(&path).unwrap(), None);
        let member =
            |id| MemberRecord { id, peer_urls: vec![format!("unix://{id}")], ..MemberRecord::default() };
        let identity = Identity { cluster_id: 7, member_id: u64::MAX };
        let first =
            InitialPeers { identity, origin: Origin::Joiner, members: vec![member(1), member(u64::MAX)] };
        first.keep(&path).unwrap();
        assert_eq!(InitialPeers::read(&path).unwrap(), Some(first));
        let whole = fs::read(&path).unwrap();
        for length in 0..whole.len() {
            fs::write(&path, &whole[..length]).unwrap();
            assert!(InitialPeers::read(&path).unwrap_err().to_string().ends_with("first-peers is corrupt"));
        }
    }
}
