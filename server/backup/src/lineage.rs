//! Finds this member's history. A wrong match would mix two clusters' entries; a missed one costs a checkpoint.
//!
//! A member stores its history's name in its data directory, which a restored member does not inherit. It adopts a
//! history when it sees a running peer record a state that it has had itself.

use std::fs;
use std::path::PathBuf;

use engine::View;
use ring::digest::{SHA256, digest};

use crate::buffer::ChangeBuffer;
use crate::catalog::{histories, is_history};
use crate::error::{Error, Result};
use crate::head::{Head, Writer};
use crate::remote::Remote;

/// The number of newest histories checked for a peer's.
const MAX_CANDIDATES: usize = 4;

pub(crate) struct Lineage {
    file: PathBuf,
    buffer: ChangeBuffer,
    known: Option<String>,
}

pub(crate) enum Lookup {
    /// The history's log ends at a state that this member has had.
    Own(String, Head),
    /// A peer has recorded a state that this member lacks: this member is behind, or has diverged.
    BehindOrDiverged,
    NotFound,
}

impl Lineage {
    pub(crate) fn open(file: PathBuf, buffer: ChangeBuffer) -> Lineage {
        let known = fs::read_to_string(&file).ok().map(|name| name.trim().to_owned());
        Lineage { file, buffer, known: known.filter(|name| is_history(name)) }
    }

    pub(crate) fn known(&self) -> Option<&str> {
        self.known.as_deref()
    }

    pub(crate) fn find(&mut self, remote: &Remote, me: Writer) -> Result<Lookup> {
        let mut found = Lookup::NotFound;
        if let Some(history) = self.known.clone()
            && let Some(head) = Head::read_if_valid(remote, &history)?
        {
            match self.is_past(&head, me)? {
                true if head.writer.term == me.term => return Ok(Lookup::Own(history, head)),
                true => found = Lookup::Own(history, head),
                false if head.writer.member_id != me.member_id => found = Lookup::BehindOrDiverged,
                false => {}
            }
        }
        for history in histories(remote)?.into_iter().rev().take(MAX_CANDIDATES) {
            if self.known() != Some(&history)
                && let Some(head) = Head::read_if_valid(remote, &history)?
                && !matches!(&found, Lookup::Own(_, best) if best.end >= head.end)
                && self.has_witnessed(&head, me)?
            {
                self.remember(&history);
                found = Lookup::Own(history, head);
            }
        }
        Ok(found)
    }

    /// A directory that has lost all its histories is probably the mount point of an unmounted volume.
    pub(crate) fn reject_empty_directory(&self, remote: &Remote) -> Result<()> {
        if remote.location.directory().is_none() || !self.file.exists() || !histories(remote)?.is_empty() {
            return Ok(());
        }
        Err(Error::Setting(format!(
            "{} holds no backup, though this member has had one: mount its volume, or delete {} to start a new one there",
            remote.location,
            self.file.display()
        )))
    }

    /// Stores the history's name. If the file is lost or torn, the next start only begins a new history.
    pub(crate) fn remember(&mut self, history: &str) {
        self.known = Some(history.to_owned());
        if let Err(error) = files::write_synced(&self.file, 0o600, format!("{history}\n").as_bytes()) {
            tracing::warn!(path = %self.file.display(), %error, "cannot store the name of the backup's history");
        }
    }

    fn has_witnessed(&self, head: &Head, me: Writer) -> Result<bool> {
        let is_peer_now = head.writer.member_id != me.member_id && head.end.time >= me.started;
        let recent = self.buffer.recent().clone();
        Ok(is_peer_now && recent.has(head.end) && self.is_past(head, me)?)
    }

    /// Whether this member has had the head's state. False for a copied data directory whose original has moved on.
    fn is_past(&self, head: &Head, me: Writer) -> Result<bool> {
        let (recent, end) = (self.buffer.recent().clone(), head.end);
        let base = recent.base;
        let is_before = end.index < base.index && end.term <= base.term && end.revision <= base.revision;
        let own = fingerprint(&self.buffer.reader.view(), end.revision)?;
        Ok(head.writer.cluster_id == me.cluster_id
            && (is_before || recent.has(end))
            && own.zip(head.fingerprint).is_none_or(|(own, theirs)| own == theirs))
    }
}

/// Keeps a missing key flag from writing a plaintext copy next to an encrypted backup.
pub(crate) fn reject_missing_key(remote: &Remote) -> Result<()> {
    if !remote.has_key()
        && let Some(newest) = histories(remote)?.last()
        && remote.is_of_other_key(&Head::name(newest))?
    {
        return Err(Error::Setting(format!(
            "the backup at {} is encrypted: give --backup-key-file, or another --backup-url for an unencrypted backup",
            remote.location
        )));
    }
    Ok(())
}

pub(crate) fn fingerprint(view: &View, revision: i64) -> Result<Option<u64>> {
    if revision <= view.compact_revision() {
        return Ok(None);
    }
    let first = view.changes(revision).next().transpose()?.filter(|change| change.revision.main == revision);
    Ok(first
        .and_then(|change| digest(&SHA256, change.record).as_ref().first_chunk().copied())
        .map(u64::from_be_bytes))
}
