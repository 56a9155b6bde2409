//! Which extents are compressed next, and the adoption of the results.
//!
//! Jobs follow the new history. A *rewrite* also passes over all older extents, while no new history is waiting. The
//! store may change an extent while a job works on its copy. The job's group with that extent is then discarded.
//! The state stores the oldest position that a job has yet to visit, so a restart resumes there.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};

use mutants::fault;

use super::encoder::Encoder;
use super::{Compression, Job, JobDone};
use crate::btree::DiskState;
use crate::error::Error;
use crate::limits::EXTENT_MIN_BYTES;
use crate::mvcc::read::records::revision_of;
use crate::mvcc::{Revision, Store};
use crate::schema;

/// The maximum of plain bytes in a job, plus one extent.
pub(crate) const MAX_BATCH_BYTES: usize = 4 << 20;
/// After this many jobs in a row whose extents were changed meanwhile, the next job leaves these extents as they are.
const MAX_RETRIES: u32 = 3;

/// A rewrite that finds nothing to compress stores its position after this many jobs. Otherwise every start would read
/// much of a store whose values are encrypted. A shorter one is repeated at each start, and causes no checkpoint.
pub(super) const MAX_PROBES: u32 = 16;

/// A pass leaves an old dictionary only if a compaction changes an extent at the same time.
const MAX_REPEATED_PASSES: u32 = 16;

/// Numbers the jobs of all stores, so that a store ignores the job of the store that it has replaced.
static JOBS: AtomicU64 = AtomicU64::new(0);

/// Where the jobs resume after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    /// Jobs have visited all extents before this key.
    from: Revision,
    pass: Pass,
    min_dictionary: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    NewHistory,
    CompressingRewrite,
    DecompressingRewrite,
}

impl Progress {
    pub(crate) const NONE: Progress =
        Progress { from: Revision { main: 0, sub: 0 }, pass: Pass::NewHistory, min_dictionary: 0 };

    pub(crate) fn encode(self) -> [u64; 4] {
        [self.from.main as u64, self.from.sub as u64, self.pass as u64, self.min_dictionary]
    }

    /// `None` if a word is out of range.
    pub(crate) fn decode([main, sub, pass, min_dictionary]: [u64; 4]) -> Option<Progress> {
        let from = Revision::new(main.try_into().ok()?, sub.try_into().ok()?);
        let passes = [Pass::NewHistory, Pass::CompressingRewrite, Pass::DecompressingRewrite];
        let pass = *passes.get(usize::try_from(pass).ok()?)?;
        (min_dictionary < u64::MAX).then_some(Progress { from, pass, min_dictionary })
    }
}

/// What has become of the dictionaries from before [`Store::rewrite_values`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OldDictionaries {
    Deleted,
    /// The rewrite continues.
    Rewriting,
    /// The disk has no space for the new form of their values.
    Kept,
}

/// The part of a rewrite that [`Store::replace_old_dictionaries`] has started.
#[derive(Clone, Copy, Default)]
struct Replacement {
    /// Where it has last resumed after a lack of space.
    resumed_at: Option<Revision>,
    repeated_passes: u32,
}

#[derive(Default)]
pub(crate) struct Compressor {
    pub(crate) settings: Option<Compression>,
    /// The extents from this key on are new: no job has visited them.
    next: Revision,
    /// The keys of the extents that the rewrite has yet to visit.
    rewrite: Option<std::ops::Range<Revision>>,
    /// Where a full disk has ended the rewrite. It resumes at the next start.
    suspended: Option<Revision>,
    min_dictionary: u64,
    replacement: Option<Replacement>,
    /// Absent while a job has it.
    encoder: Option<Box<Encoder>>,
    running: Option<Running>,
    retries: u32,
    /// The jobs of a rewrite that nobody requested, until one has compressed something.
    probes: Option<u32>,
    /// The last job found nothing to compress.
    was_useless: bool,
    /// A whole batch of new history was waiting when the last job ended, or at the start.
    is_behind: bool,
    /// A job has started on a full disk since the last checkpoint, which frees the pages that it replaces.
    awaits_checkpoint: bool,
}

struct Running {
    number: u64,
    is_rewrite: bool,
    /// The keys of the extents that were changed since the job began.
    changed: Vec<Revision>,
    extents: RangeInclusive<Revision>,
}

impl Compressor {
    /// See [`Store::extent_changed`].
    pub(crate) fn extent_changed(&mut self, first: Revision) {
        if let Some(running) = self.running.as_mut().filter(|running| running.extents.contains(&first))
            && !running.changed.contains(&first)
        {
            running.changed.push(first);
        }
    }

    pub(crate) fn may_use_reserve(&self) -> bool {
        self.replacement.is_some()
    }

    /// The key from which extents wait for compression, so that writing them early would be wasted.
    pub(crate) fn waiting_from(&self) -> Option<Revision> {
        (self.settings.is_some() && !self.was_useless).then_some(self.next)
    }
}

impl Store {
    /// Sets what the writes of [`Store::begin_extents`] compress. A store that was just opened compresses nothing, and
    /// reads what is compressed. If the store has no compressed value yet, its existing history is compressed too. An
    /// interrupted rewrite resumes.
    pub fn set_compression(&mut self, settings: Option<Compression>) {
        let (Progress { from, pass, min_dictionary }, end) =
            (self.state.progress, self.end_of_closed_extents());
        let is_untouched = self.state.progress == Progress::NONE && !self.state.compressed;
        let rewrite_from = match (pass, &settings) {
            (Pass::CompressingRewrite, Some(_)) | (Pass::DecompressingRewrite, None) => Some(from),
            (Pass::DecompressingRewrite, Some(_)) => Some(Revision::default()),
            (_, None) => None,
            (_, Some(new)) if is_untouched => {
                (self.state.history_bytes >= new.min_batch_bytes as u64).then_some(from)
            }
            // A long backlog must not delay the new history, which is still in memory.
            (_, Some(_)) => self.has_whole_batch(from).then_some(from),
        };
        self.compressor = Compressor {
            settings,
            next: if rewrite_from.is_some() { end } else { from.min(end) },
            rewrite: rewrite_from.map(|from| from..end),
            min_dictionary,
            probes: (!self.state.compressed && pass == Pass::NewHistory).then_some(0),
            ..Compressor::default()
        };
        self.compressor.is_behind = self.new_extents(0).is_some();
    }

    /// Starts to store all values as the current settings say: compressed with new dictionaries, or plain. The writes
    /// of [`Store::begin_extents`] do the work.
    pub fn rewrite_values(&mut self) -> Result<(), Error> {
        if self.compressor.settings.is_some() || self.state.compressed {
            let min_dictionary = self.contents().newest_dictionary()? + 1;
            // The open extent may continue one with compressed records.
            self.close_tail()?;
            let next = self.end_of_closed_extents();
            let settings = self.compressor.settings.take();
            let rewrite = Some(Revision::default()..next);
            self.compressor = Compressor { settings, next, rewrite, min_dictionary, ..Compressor::default() };
            self.save_progress();
        }
        Ok(())
    }

    /// Call it when the rewrite of [`Store::rewrite_values`] has stopped, after a checkpoint. If older dictionaries
    /// remain, the rewrite resumes in the reserve of a full disk, or passes again over the extents that it has missed.
    pub(crate) fn replace_old_dictionaries(&mut self) -> Result<OldDictionaries, Error> {
        let Replacement { resumed_at, repeated_passes } =
            self.compressor.replacement.take().unwrap_or_default();
        if !self.contents().has_dictionary_before(self.compressor.min_dictionary)? {
            return Ok(OldDictionaries::Deleted);
        }
        let suspended = self.compressor.suspended;
        if (suspended.is_some() && suspended == resumed_at) || repeated_passes == MAX_REPEATED_PASSES {
            return Ok(OldDictionaries::Kept);
        }
        self.close_tail()?;
        let repeated_passes = repeated_passes + u32::from(suspended.is_none());
        self.compressor.replacement = Some(Replacement { resumed_at: suspended, repeated_passes });
        self.compressor.rewrite = Some(suspended.unwrap_or_default()..self.end_of_closed_extents());
        self.compressor.suspended = None;
        // It has seen the values of the job that found no space, and would take them for repeats.
        self.compressor.encoder = None;
        Ok(OldDictionaries::Rewriting)
    }

    /// For a tool, which does not know which values must stay plain. Returns the position of the jobs.
    pub(crate) fn compress_only_compressed_values(&mut self) -> Progress {
        let settings = Compression { keeps_plain_values: true, ..Compression::except([""; 0]) };
        self.set_compression(self.state.compressed.then_some(settings));
        self.state.progress
    }

    /// Lets the next start compress what was waiting before [`Store::compress_only_compressed_values`].
    pub(crate) fn restore_progress(&mut self, before: Progress) {
        if self.state.compressed && self.compressor.suspended.is_none() {
            self.state.progress = Progress { min_dictionary: self.compressor.min_dictionary, ..before };
        }
    }

    /// Copies the position of the jobs into the state. A store without compressed values keeps only that of a requested
    /// or long rewrite, and its end, so that new values which do not compress cause no checkpoints.
    pub(super) fn save_progress(&mut self) {
        let Compressor { settings, next, rewrite, suspended, min_dictionary, probes, .. } = &self.compressor;
        let rewrite_from = rewrite.as_ref().map(|range| range.start).or(*suspended);
        let (from, pass) = match (rewrite_from, settings) {
            (Some(from), Some(_))
                if self.state.compressed || probes.is_none_or(|jobs| jobs >= MAX_PROBES) =>
            {
                (from, Pass::CompressingRewrite)
            }
            (None, Some(_)) if self.state.progress.pass == Pass::CompressingRewrite => {
                (*next, Pass::NewHistory)
            }
            (_, Some(_)) if !self.state.compressed => return,
            _ if !self.state.compressed => return self.state.progress = Progress::NONE,
            (Some(from), _) => (from, Pass::DecompressingRewrite),
            (None, _) => (*next, Pass::NewHistory),
        };
        self.state.progress = Progress { from, pass, min_dictionary: *min_dictionary };
    }

    /// Call it when a checkpoint has freed its pages.
    pub(crate) fn resume_compression(&mut self) {
        self.compressor.awaits_checkpoint = false;
    }

    /// Whether a job is due even if no extents wait to be written. On a full disk it may make room.
    pub(crate) fn is_compression_due(&self) -> bool {
        self.compressor.is_behind
            || self.is_rewriting_values()
            || (!self.tree.disk_state().can_grow()
                && !self.compressor.awaits_checkpoint
                && self.new_extents(0).is_some())
    }

    /// Whether values from before [`Store::set_compression`] or [`Store::rewrite_values`] remain to be visited.
    pub fn is_rewriting_values(&self) -> bool {
        self.compressor.rewrite.is_some()
    }

    /// The bytes that compression saves in the records that [`Store::data_bytes`] counts. Cheap.
    pub fn saved_bytes(&self) -> u64 {
        self.state.saved_bytes
    }

    fn end_of_closed_extents(&self) -> Revision {
        self.tail.map_or(Revision::new(self.state.revision + 1, 0), |tail| tail.first)
    }

    /// An error means a bad page. The next read that needs the page reports it.
    fn has_whole_batch(&self, from: Revision) -> bool {
        self.extents_in(from..Revision::END, MAX_BATCH_BYTES).is_ok_and(|(_, bytes)| bytes >= MAX_BATCH_BYTES)
    }

    /// The keys of the closed extents in a range, up to about `max_bytes`, and their bytes.
    fn extents_in(
        &self,
        range: std::ops::Range<Revision>,
        max_bytes: usize,
    ) -> Result<(Vec<Revision>, usize), Error> {
        let end = self.tail.map_or(range.end, |tail| tail.first.min(range.end));
        let mut cursor = self.tree.cursor(schema::REVISIONS);
        let mut keys = Vec::new();
        let mut bytes = 0;
        let mut found = cursor.seek(&range.start.to_key())?;
        while found && bytes < max_bytes {
            let first = revision_of(cursor.key())?;
            let len = cursor.value_len();
            found = cursor.next()?;
            // The next write continues a small last extent.
            let is_growing = !found && len < EXTENT_MIN_BYTES && range.end == Revision::END;
            if first >= end || is_growing {
                break;
            }
            keys.push(first);
            bytes += len;
        }
        Ok((keys, bytes))
    }

    /// The new extents, if they are enough for a job. While the file lacks its reserve, jobs and checkpoints alternate.
    fn new_extents(&self, max_bytes: usize) -> Option<Vec<Revision>> {
        let may_start = self.tree.disk_state() != DiskState::Full || !self.compressor.awaits_checkpoint;
        let min_bytes = self.compressor.settings.as_ref().filter(|_| may_start)?.min_batch_bytes.max(1);
        let (keys, bytes) =
            self.extents_in(self.compressor.next..Revision::END, max_bytes.max(min_bytes)).ok()?;
        (bytes >= min_bytes).then_some(keys)
    }

    /// Whether a job would probably shrink what the next checkpoint writes.
    #[doc(hidden)]
    pub fn has_values_to_compress(&self) -> bool {
        !self.compressor.was_useless && self.new_extents(0).is_some()
    }

    /// Starts a job of about `bytes` bytes on the published state, if one is due. It replaces any job in progress.
    pub(crate) fn begin_compression(&mut self, bytes: usize) -> Option<Job> {
        let max_bytes = bytes.clamp(1, MAX_BATCH_BYTES);
        if !self.is_published() || self.tree.check_usable().is_err() {
            return None;
        }
        self.compressor.is_behind = false;
        let (extents, is_rewrite) = match self.new_extents(max_bytes) {
            Some(extents) => (extents, false),
            None => (self.extents_to_rewrite(max_bytes)?, true),
        };
        self.compressor.awaits_checkpoint = !self.tree.disk_state().can_grow();
        let number = JOBS.fetch_add(1, Ordering::Relaxed);
        let range = *extents.first()?..=*extents.last()?;
        self.compressor.running = Some(Running { number, is_rewrite, changed: Vec::new(), extents: range });
        let encoder = self.compressor.encoder.take();
        let Compressor { settings, min_dictionary, replacement, .. } = &self.compressor;
        Some(Job {
            number,
            view: self.reader().view(),
            max_bytes: max_bytes.max(settings.as_ref().map_or(0, |settings| settings.min_batch_bytes)),
            settings: settings.clone(),
            extents,
            min_dictionary: (*min_dictionary).max(1),
            is_rewrite,
            only_old_dictionaries: is_rewrite && replacement.is_some_and(|part| part.repeated_passes > 0),
            encoder,
            max_threads: self.compression_threads(),
            may_spawn: false,
        })
    }

    /// Ends the rewrite if nothing remains, or if the disk has no space for a second copy of the extents.
    fn extents_to_rewrite(&mut self, mut max_bytes: usize) -> Option<Vec<Revision>> {
        let range = self.compressor.rewrite.take()?;
        if !self.tree.disk_state().can_grow() {
            if !self.compressor.may_use_reserve() {
                self.compressor.suspended = Some(range.start);
                return None;
            }
            max_bytes =
                usize::try_from(self.tree.reserve_bytes() / 16).unwrap_or(max_bytes).clamp(1, max_bytes);
        }
        let (extents, _) =
            self.extents_in(range.clone(), max_bytes).ok().filter(|(keys, _)| !keys.is_empty())?;
        self.compressor.rewrite = Some(range);
        Some(extents)
    }

    /// Replaces extents with the results of the job. Ignores any job but the last one.
    pub(crate) fn end_compression(&mut self, done: JobDone) -> Result<(), Error> {
        let JobDone { number, last, groups, dictionary, encoder } = done;
        let Some(running) = self.compressor.running.take_if(|running| running.number == number) else {
            return Ok(());
        };
        self.compressor.was_useless &= running.is_rewrite;
        self.compressor.was_useless |= groups.is_empty() && !running.is_rewrite;
        if running.is_rewrite {
            self.compressor.probes =
                self.compressor.probes.filter(|_| groups.is_empty()).map(|jobs| jobs + 1);
        }
        let content = encoder.as_ref().map_or(&[][..], |encoder| encoder.dictionary());
        let mut is_complete = true;
        let mut has_room = true;
        let mut has_adopted = false;
        for group in groups {
            let is_stale = running.changed.iter().any(|first| group.removes(*first));
            fault!(EngineFault::StaleCompressionAdopted, let is_stale = false);
            if is_stale {
                is_complete = false;
                continue;
            }
            // Compaction may have deleted the dictionary meanwhile.
            let stored = self.contents().trusting().dictionary(dictionary)?.map(<[u8]>::len);
            let is_needed = group.uses_dictionary && stored != Some(content.len());
            fault!(EngineFault::DictionaryNotStored, let is_needed = is_needed && stored.is_none());
            if !self.has_room_for(&group, if is_needed { content.len() } else { 0 })? {
                has_room = false;
                if running.is_rewrite {
                    break;
                }
                continue;
            }
            if is_needed {
                self.put_dictionary(dictionary, content)?;
            }
            self.replace(&group)?;
            has_adopted = true;
        }
        // There may be room after the dirty pages are written, so the job is repeated once.
        let is_repeated = !has_room
            && !has_adopted
            && self.compressor.retries == 0
            && self.tree.disk_state() == DiskState::Full
            && self.tree.dirty_bytes() > 0;
        self.compressor.awaits_checkpoint = is_repeated || (has_adopted && self.compressor.awaits_checkpoint);
        let compressor = &mut self.compressor;
        compressor.encoder = encoder;
        compressor.retries += 1;
        if running.is_rewrite && !has_room {
            compressor.suspended = compressor.rewrite.take().map(|range| range.start);
        } else if !is_repeated && (is_complete || compressor.retries > MAX_RETRIES || !running.is_rewrite) {
            compressor.retries = 0;
            let next = Revision::new(last.main, last.sub + 1);
            match (&mut self.compressor.rewrite, running.is_rewrite) {
                (Some(range), true) => range.start = next,
                _ => self.compressor.next = next,
            }
        }
        if let Some(range) = self.compressor.rewrite.clone().filter(|_| running.is_rewrite)
            && self.extents_in(range, 1)?.0.is_empty()
        {
            self.compressor.rewrite = None;
        }
        self.compressor.is_behind =
            self.compressor.settings.is_some() && self.has_whole_batch(self.compressor.next);
        self.save_progress();
        Ok(())
    }
}
