//! Finds this member's history. A wrong match would mix two clusters' entries; a missed one costs a checkpoint.
//!
//! A member stores its history's name and an anchor in its data directory, which a restored member does not inherit.
//! It keeps the history while it can prove its descent (`descent.rs`). It adopts a history when it sees a running peer
//! record a state that it has in its own buffer.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::backup::buffer::ChangeBuffer;
use crate::backup::catalog::histories;
use crate::backup::descent::{Anchor, Continuation, Evidence, OwnPast};
use crate::backup::head::{Head, HeadReader, Writer, if_valid, is_of_other_key};
use crate::backup::history_file::HistoryFile;
use crate::backup::point::Point;
use crate::backup::remote::Remote;
use crate::backup::{Error, Result};

const MAX_DEFRAGMENT_DELAY: std::time::Duration = std::time::Duration::from_secs(2);

/// The number of newest histories checked for a peer's.
const MAX_CANDIDATES: usize = 4;

pub(crate) struct Lineage {
    file: HistoryFile,
    buffer: ChangeBuffer,
    heads: HeadReader,
    /// The histories that existed when this process first looked, each with the end of the first head that it read.
    at_start: Option<BTreeMap<String, Option<Point>>>,
    has_seen_peer: bool,
}

pub(crate) enum Lookup {
    /// The history's newest head names a state that this member has had.
    Own(String, Head),
    /// Nothing contradicts that, but the proof needs more than the head.
    Unproven(String, Head),
    /// A peer has recorded a state that this member lacks: this member is behind, or has diverged.
    BehindOrDiverged,
    NotFound,
}

impl Lineage {
    pub(crate) fn open(file: PathBuf, buffer: ChangeBuffer) -> Lineage {
        let (file, heads) = (HistoryFile::open(file), HeadReader::default());
        Lineage { file, buffer, heads, at_start: None, has_seen_peer: false }
    }

    pub(crate) fn known(&self) -> Option<&str> {
        self.file.history.as_deref()
    }

    /// Whether this process has seen another member write the history.
    pub(crate) fn has_seen_peer(&self) -> bool {
        self.has_seen_peer
    }

    /// `None` if the newest head is missing, corrupt or encrypted with another key.
    pub(crate) fn head(&mut self, remote: &Remote, history: &str, me: Writer) -> Result<Option<Head>> {
        if_valid(self.heads.read(remote, history, me.term))
    }

    pub(crate) fn find(&mut self, remote: &Remote, me: Writer) -> Result<Lookup> {
        if self.at_start.is_none() {
            self.at_start = Some(histories(remote)?.into_iter().map(|name| (name, None)).collect());
        }
        let known = self.known().map(str::to_owned);
        let mut found = match &known {
            Some(history) => self.examine(remote, history, me)?,
            None => Lookup::NotFound,
        };
        if !matches!(&found, Lookup::Own(_, head) if head.writer.term == me.term) {
            let candidates = histories(remote)?.into_iter().rev().take(MAX_CANDIDATES);
            for history in candidates.filter(|history| known.as_ref() != Some(history)) {
                if let Lookup::Own(history, head) = self.examine(remote, &history, me)?
                    && !matches!(&found, Lookup::Own(_, best) if best.end.index >= head.end.index && head.writer.term != me.term)
                {
                    found = Lookup::Own(history, head);
                }
            }
        }
        if let Lookup::Own(history, head) = &found {
            self.file.store(history, anchor_at(head));
        }
        Ok(found)
    }

    /// Where this member continues the history as its writer. `None` without proof of descent.
    pub(crate) fn continuation(
        &self,
        remote: &Remote,
        history: &str,
        head: &Head,
        me: Writer,
    ) -> Result<Option<Continuation>> {
        // A defragmentation waits for the view, but only as long as a working store needs.
        let (reader, clock) = (self.buffer.reader.clone(), self.buffer.clock.clone());
        let deadline = clock.uptime().plus(crate::backup::clock::micros(MAX_DEFRAGMENT_DELAY));
        let (past, anchor) = (OwnPast::new(&self.buffer), self.file.anchor(history));
        remote.abandoning_if(
            move || reader.is_erasing() && clock.uptime() >= deadline,
            || past.continuation(remote, history, head, anchor, me.member_id),
        )
    }

    /// Records a head that this member has written.
    pub(crate) fn remember(&mut self, history: &str, head: &Head) {
        self.heads.insert(history, head);
        self.file.store(history, anchor_at(head));
    }

    /// A directory that has lost all its histories is probably the mount point of an unmounted volume.
    pub(crate) fn reject_empty_directory(&self, remote: &Remote, histories: &[String]) -> Result<()> {
        if remote.location.directory().is_none() || !self.file.path.exists() || !histories.is_empty() {
            return Ok(());
        }
        Err(Error::Setting(format!(
            "{} holds no backup, though this member has had one: mount its volume, or delete {} to start a new one there",
            remote.location,
            self.file.path.display()
        )))
    }

    fn examine(&mut self, remote: &Remote, history: &str, me: Writer) -> Result<Lookup> {
        let head = self.head(remote, history, me)?;
        let Some(head) = head.filter(|head| head.writer.cluster_id == me.cluster_id) else {
            return Ok(Lookup::NotFound);
        };
        let (past, is_peer) = (OwnPast::new(&self.buffer), head.writer.member_id != me.member_id);
        let is_witnessed = self.is_new(history, &head, me) && is_peer && past.has_buffered(head.end);
        let evidence = match anchor_at(&head) {
            _ if !past.fits(&head)? => Evidence::Contradicted,
            Some(end) => past.compare(self.file.anchor(history), end)?,
            None => Evidence::Unknown,
        };
        Ok(match evidence {
            Evidence::Contradicted if is_peer => Lookup::BehindOrDiverged,
            Evidence::Contradicted => Lookup::NotFound,
            _ if evidence == Evidence::Proven || is_witnessed => {
                self.has_seen_peer |= is_witnessed;
                Lookup::Own(history.to_owned(), head)
            }
            _ => Lookup::Unproven(history.to_owned(), head),
        })
    }

    /// Whether the head was written while this process was running.
    fn is_new(&mut self, history: &str, head: &Head, me: Writer) -> bool {
        let at_start = self.at_start.as_mut().and_then(|at_start| at_start.get_mut(history));
        let Some(first) = at_start else { return true };
        // The clocks are trusted only for the moments between the start and the first look.
        let written = head.timeline.to_wall(head.end.time);
        if first.is_none() && me.started < written && written <= self.buffer.clock.wall() {
            *first = Some(Point::default());
        }
        *first.get_or_insert(head.end) != head.end
    }
}

fn anchor_at(head: &Head) -> Option<Anchor> {
    head.digest.map(|digest| Anchor { point: head.end, digest })
}

/// Keeps a missing key flag from writing a plaintext copy next to an encrypted backup.
pub(crate) fn reject_missing_key(remote: &Remote, histories: &[String]) -> Result<()> {
    if !remote.has_key()
        && let Some(newest) = histories.last()
        && is_of_other_key(remote, newest)?
    {
        return Err(Error::Setting(format!(
            "the backup at {} is encrypted: give --backup-key-file, or another --backup-url for an unencrypted backup",
            remote.location
        )));
    }
    Ok(())
}
