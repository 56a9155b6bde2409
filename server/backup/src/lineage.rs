//! Which history is this member's. To mistake another for it would mix two clusters' entries; to miss it costs a checkpoint.
//!
//! A member remembers its history in its data directory, which a restored member does not inherit. It learns of one by
//! seeing a peer write down, while both run, a state that it has passed through itself.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

use engine::View;
use ring::digest::{SHA256, digest};

use crate::catalog::{histories, is_history};
use crate::head::{Head, Writer};
use crate::remote::Remote;
use crate::{Error, Tap};

/// So many of the newest histories are looked at for a peer's.
const CANDIDATES: usize = 4;

pub(crate) struct Lineage {
    file: PathBuf,
    tap: Tap,
    known: Option<String>,
}

pub(crate) enum Found {
    /// Its log ends in this member's past.
    Own(String, Head),
    /// A peer has written what this member does not have: it is behind, or has parted from the others.
    Doubtful,
    Nothing,
}

impl Lineage {
    pub(crate) fn open(file: PathBuf, tap: Tap) -> Lineage {
        let known = fs::read_to_string(&file).ok().map(|name| name.trim().to_owned());
        Lineage { file, tap, known: known.filter(|name| is_history(name)) }
    }

    pub(crate) fn known(&self) -> Option<&str> {
        self.known.as_deref()
    }

    pub(crate) fn find(&mut self, remote: &Remote, me: Writer) -> Result<Found, Error> {
        let mut found = Found::Nothing;
        if let Some(history) = self.known.clone()
            && let Some(head) = Head::read_if_sound(remote, &history)?
        {
            match self.is_past(&head, me)? {
                true if head.writer.term == me.term => return Ok(Found::Own(history, head)),
                true => found = Found::Own(history, head),
                false if head.writer.member_id != me.member_id => found = Found::Doubtful,
                false => {}
            }
        }
        for history in histories(remote)?.into_iter().rev().take(CANDIDATES) {
            if self.known() != Some(&history)
                && let Some(head) = Head::read_if_sound(remote, &history)?
                && !matches!(&found, Found::Own(_, best) if best.end >= head.end)
                && self.has_witnessed(&head, me)?
            {
                self.remember(&history);
                found = Found::Own(history, head);
            }
        }
        Ok(found)
    }

    /// A folder that has lost all of its histories is most likely the mount point of a volume that is not mounted.
    pub(crate) fn refuse_bare_folder(&self, remote: &Remote) -> Result<(), Error> {
        if remote.location.folder().is_none() || !self.file.exists() || !histories(remote)?.is_empty() {
            return Ok(());
        }
        Err(Error::Setting(format!(
            "{} holds no backup, though this member has had one: mount its volume, or delete {} to begin anew there",
            remote.location,
            self.file.display()
        )))
    }

    /// A file that is lost or torn costs a new history after the next start, no more.
    pub(crate) fn remember(&mut self, history: &str) {
        self.known = Some(history.to_owned());
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&self.file);
        if let Err(error) =
            file.and_then(|mut file| writeln!(file, "{history}").and_then(|()| file.sync_all()))
        {
            tracing::warn!(path = %self.file.display(), %error, "cannot note the backup's history");
        }
    }

    fn has_witnessed(&self, head: &Head, me: Writer) -> Result<bool, Error> {
        let is_peer_now = head.writer.member_id != me.member_id && head.end.time >= me.started;
        let recent = self.tap.recent().clone();
        Ok(is_peer_now && recent.has(head.end) && self.is_past(head, me)?)
    }

    /// Not so for a copy of a data directory whose original has gone on.
    fn is_past(&self, head: &Head, me: Writer) -> Result<bool, Error> {
        let (recent, end) = (self.tap.recent().clone(), head.end);
        let base = recent.base;
        let is_before = end.index < base.index && end.term <= base.term && end.revision <= base.revision;
        let own = fingerprint(&self.tap.reader.view(), end.revision)?;
        Ok(head.writer.cluster_id == me.cluster_id
            && (is_before || recent.has(end))
            && own.zip(head.fingerprint).is_none_or(|(own, theirs)| own == theirs))
    }
}

/// A key that was forgotten must not put a readable copy beside an encrypted one.
pub(crate) fn refuse_forgotten_key(remote: &Remote) -> Result<(), Error> {
    if !remote.has_key()
        && let Some(newest) = histories(remote)?.last()
        && remote.is_of_other_key(&Head::name(newest))?
    {
        return Err(Error::Setting(format!(
            "the backup at {} is encrypted: give --backup-key-file, or another --backup-url to do without",
            remote.location
        )));
    }
    Ok(())
}

pub(crate) fn fingerprint(view: &View, revision: i64) -> Result<Option<u64>, Error> {
    if revision <= view.compact_revision() {
        return Ok(None);
    }
    let first = view.changes(revision).next().transpose()?.filter(|change| change.revision.main == revision);
    Ok(first
        .and_then(|change| digest(&SHA256, change.record).as_ref().first_chunk().copied())
        .map(u64::from_be_bytes))
}
