//! Which extents are compressed next, and the adoption of the results.
//!
//! Jobs follow the new history. A *rewrite* also passes over all older extents, while no new history is waiting. The
//! store may change an extent while a job works on its copy. The job's group with that extent is then discarded.
//! The state stores the oldest position that a job has yet to visit, so a restart resumes there.

use std::ops::{Range, RangeInclusive};
use std::sync::atomic::{AtomicU64, Ordering};

use base::mutants::fault;
use base::thresholds::crossed;

use super::encoder::Encoder;
use super::group::Group;
use super::job::{PartitionDone, PartitionJob};
use super::progress::{Pass, Progress};
use super::{Compression, Job, JobDone, MIN_VALUE_BYTES};
use crate::btree::DiskState;
use crate::error::Error;
use crate::limits::EXTENT_MIN_BYTES;
use crate::mvcc::base::{Recoded, Sweep};
use crate::mvcc::read::records::revision_of;
use crate::mvcc::{Revision, View, Working};
use crate::schema;
use crate::thresholds::MAX_JOB_BYTES;

/// After this many jobs in a row whose extents were changed meanwhile, the next job leaves these extents as they are.
const MAX_RETRIES: u32 = 3;

/// A rewrite that finds nothing to compress stores its position after this many jobs. Otherwise every start would read
/// much of a store whose values are encrypted. A shorter one is repeated at each start, and causes no checkpoint.
pub(super) const MAX_PROBES: u32 = 16;

/// A pass leaves an old dictionary only if a compaction changes an extent at the same time.
const MAX_REPEATED_PASSES: u32 = 16;

/// On a full disk, a job of a rewrite reads at most this fraction of the reserve.
const RESERVE_DIVISOR: u64 = 16;

/// Numbers the jobs of all stores, so that a store ignores the job of the store that it has replaced.
static JOBS: AtomicU64 = AtomicU64::new(0);

/// What has become of the dictionaries from before [`Compressor::rewrite_values`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OldDictionaries {
    Deleted,
    /// The rewrite continues.
    Rewriting,
    /// The disk has no space for the new form of their values.
    Kept,
}

/// The part of a rewrite that [`Compressor::replace_old_dictionaries`] has started.
#[derive(Clone, Copy, Default)]
struct Replacement {
    /// Where it has last resumed after a lack of space, and whether it has passed a partition since then.
    resumed_at: Option<Revision>,
    has_passed_partition: bool,
    repeated_passes: u32,
}

/// The writer's state of compression. By default it compresses nothing.
///
/// Its methods get the [`Working`] state, and some get the [`Sweep`]. The sweep rewrites the partitions of the base
/// for the compressor, and has the state of an erasure's rate limit. New settings discard its running steps.
#[derive(Default)]
pub(crate) struct Compressor {
    settings: Option<Compression>,
    /// Settings that wait until the store is large: see [`Compression::only_in_large_store`].
    deferred: Option<Compression>,
    /// The extents from this key on are new: no job has visited them.
    next: Revision,
    /// The keys of the extents that the rewrite has yet to visit.
    rewrite: Option<Range<Revision>>,
    /// After the extents, the rewrite visits the keys of the base from this one on.
    base_from: Option<Vec<u8>>,
    /// Where a full disk has ended the rewrite. It resumes at the next start.
    suspended: Option<Revision>,
    /// Jobs continue no dictionary with a lower id.
    min_dictionary: u64,
    replacement: Option<Replacement>,
    /// Absent while a job has it.
    encoder: Option<Box<Encoder>>,
    running: Option<Running>,
    /// The jobs in a row that have not advanced the position.
    retries: u32,
    /// The jobs of a rewrite that nobody requested, until one has compressed something.
    probes: Option<u32>,
    /// No record from this revision on has a value that is long enough to be compressed.
    only_short_from: Option<Revision>,
    /// The last job found nothing to compress.
    was_useless: bool,
    /// A whole batch of new history was waiting when the last job ended, or at the start.
    is_behind: bool,
    /// A job has started on a full disk since the last checkpoint, which frees the pages that it replaces.
    awaits_checkpoint: bool,
}

/// The job in progress.
struct Running {
    number: u64,
    is_rewrite: bool,
    /// The keys of the extents that were changed since the job began.
    changed: Vec<Revision>,
    extents: RangeInclusive<Revision>,
    /// The key of the partition that takes their place.
    partition: Option<Vec<u8>>,
}

/// What has become of the groups of a job.
#[derive(Default)]
struct Adoption {
    /// A group has replaced its extents.
    has_adopted: bool,
    /// A group was discarded because one of its extents has changed.
    has_stale_group: bool,
    /// A group was discarded because the file has no room for it.
    lacks_room: bool,
}

impl Compressor {
    /// Call it for each extent that is removed or continued.
    pub(crate) fn extent_changed(&mut self, first: Revision) {
        let Some(running) = &mut self.running else { return };
        if running.extents.contains(&first) && !running.changed.contains(&first) {
            running.changed.push(first);
        }
    }

    /// Call it for each new record. A tombstone has no value.
    #[inline]
    pub(crate) fn note_record(&mut self, revision: Revision, value: Option<&[u8]>) {
        if value.is_some_and(|value| value.len() >= MIN_VALUE_BYTES) {
            self.only_short_from = None;
        } else {
            self.only_short_from.get_or_insert(revision);
        }
    }

    /// Records whether a job has built any `groups`.
    fn note_result(&mut self, job: &Running, groups: &[Group]) {
        if !job.is_rewrite {
            self.was_useless = groups.is_empty();
        } else if groups.is_empty() {
            self.probes = self.probes.map(|jobs| jobs + 1);
        } else {
            self.probes = None;
        }
    }

    /// Lets the next job of the same kind start after the revision `last`.
    fn advance(&mut self, job: &Running, last: Revision) {
        self.retries = 0;
        match &mut self.rewrite {
            Some(range) if job.is_rewrite => range.start = last.successor(),
            _ => self.next = last.successor(),
        }
    }

    pub(crate) fn may_use_reserve(&self) -> bool {
        self.replacement.is_some()
    }

    /// The key from which extents wait for compression, so that writing them early would be wasted.
    pub(crate) fn waiting_from(&self) -> Option<Revision> {
        (self.settings.is_some() && !self.was_useless).then_some(self.next)
    }

    /// See [`Store::set_compression`](crate::Store::set_compression).
    pub(super) fn configure(
        &mut self,
        working: &Working,
        sweep: &mut Sweep,
        mut settings: Option<Compression>,
    ) {
        let deferred =
            settings.take_if(|settings| settings.waits_for_large_store && !working.needs_compression());
        let Progress { from, pass, includes_base, min_dictionary } = working.state.progress;
        let end = working.end_of_closed_extents();
        let is_untouched = working.state.progress == Progress::NONE && !working.state.compressed;
        let rewrite_from = match (pass, &settings) {
            // The interrupted rewrite still matches the settings.
            (Pass::CompressingRewrite, Some(_)) | (Pass::DecompressingRewrite, None) => Some(from),
            // The values before `from` were decompressed, and must be compressed again.
            (Pass::DecompressingRewrite, Some(_)) => Some(Revision::default()),
            (_, None) => None,
            (_, Some(new)) if is_untouched => {
                let base_bytes = working.state.base.data_bytes;
                (working.state.history_bytes + base_bytes >= new.min_batch_bytes as u64).then_some(from)
            }
            // A long backlog must not delay the new history, which is still in memory.
            (_, Some(_)) => working.has_whole_batch(from).then_some(from),
        };

        let includes_base = includes_base || is_untouched || pass == Pass::DecompressingRewrite;
        // The id of a dictionary that a step has seen may get another content.
        sweep.discard_running_steps();
        *self = Compressor {
            settings,
            deferred,
            base_from: (includes_base && rewrite_from.is_some()).then(Vec::new),
            next: if rewrite_from.is_some() { end } else { from.min(end) },
            rewrite: rewrite_from.map(|from| from..end),
            min_dictionary,
            probes: (!working.state.compressed && pass == Pass::NewHistory).then_some(0),
            ..Compressor::default()
        };
        self.is_behind = self.has_enough_new_extents(working);
    }

    /// Starts the compression that has waited for a large store, if it is time.
    pub(super) fn start_deferred(&mut self, working: &Working, sweep: &mut Sweep) {
        if self.deferred.is_some() && working.needs_compression() {
            let settings = self.deferred.take();
            self.configure(working, sweep, settings);
        }
    }

    /// Takes the settings of the store that [`Store::install`](crate::Store::install) has replaced.
    pub(in crate::mvcc) fn inherit(&mut self, working: &Working, sweep: &mut Sweep, replaced: Compressor) {
        self.configure(working, sweep, replaced.settings.or(replaced.deferred));
    }

    /// See [`Store::rewrite_values`](crate::Store::rewrite_values).
    pub(super) fn rewrite_values(&mut self, working: &mut Working) -> Result<(), Error> {
        if self.settings.is_none() && !working.state.compressed {
            return Ok(());
        }
        let min_dictionary = working.contents().newest_dictionary()? + 1;
        // The open extent may continue one with compressed records.
        working.close_tail()?;

        let next = working.end_of_closed_extents();
        let settings = self.settings.take();
        let rewrite = Some(Revision::default()..next);
        let base_from = Some(Vec::new());
        *self = Compressor { settings, next, rewrite, base_from, min_dictionary, ..Compressor::default() };
        self.save_progress(working);
        Ok(())
    }

    /// Call it when the rewrite of [`Compressor::rewrite_values`] has stopped, after a checkpoint. If older dictionaries
    /// remain, the rewrite resumes in the reserve of a full disk, or passes again over the extents that it has missed.
    pub(crate) fn replace_old_dictionaries(
        &mut self,
        working: &mut Working,
    ) -> Result<OldDictionaries, Error> {
        let Replacement { resumed_at, has_passed_partition, repeated_passes } =
            self.replacement.take().unwrap_or_default();
        if !working.contents().has_dictionary_before(self.min_dictionary)? {
            return Ok(OldDictionaries::Deleted);
        }
        let suspended = self.suspended;
        let is_stuck = suspended.is_some() && suspended == resumed_at && !has_passed_partition;
        if is_stuck || repeated_passes == MAX_REPEATED_PASSES {
            return Ok(OldDictionaries::Kept);
        }

        working.close_tail()?;
        // A suspended pass resumes. Otherwise another one starts at the first extent.
        let repeated_passes = if suspended.is_some() { repeated_passes } else { repeated_passes + 1 };
        self.replacement =
            Some(Replacement { resumed_at: suspended, has_passed_partition: false, repeated_passes });
        if suspended.is_none() {
            self.base_from = Some(Vec::new());
        }
        self.rewrite = Some(suspended.unwrap_or_default()..working.end_of_closed_extents());
        self.suspended = None;
        // The encoder has seen the values of the job that found no space, and would take them for repeats.
        self.encoder = None;
        Ok(OldDictionaries::Rewriting)
    }

    /// For a tool, which does not know which values must stay plain. Returns the position of the jobs.
    pub(crate) fn compress_only_compressed_values(
        &mut self,
        working: &Working,
        sweep: &mut Sweep,
    ) -> Progress {
        let settings = Compression { keeps_plain_values: true, ..Compression::except([""; 0]) };
        self.configure(working, sweep, working.state.compressed.then_some(settings));
        working.state.progress
    }

    /// Lets the next start compress what was waiting before [`Compressor::compress_only_compressed_values`].
    pub(crate) fn restore_progress(&self, working: &mut Working, before: Progress) {
        if working.state.compressed && self.suspended.is_none() {
            working.state.progress = Progress { min_dictionary: self.min_dictionary, ..before };
        }
    }

    /// Copies the position of the jobs into the state. A store without compressed values keeps only that of a requested
    /// or long rewrite, and its end, so that new values which do not compress cause no checkpoints.
    pub(super) fn save_progress(&self, working: &mut Working) {
        if let Some(progress) = self.progress_to_save(working) {
            working.state.progress = progress;
        }
    }

    /// `None` if the stored position stays as it is.
    fn progress_to_save(&self, working: &Working) -> Option<Progress> {
        let Compressor { settings, next, rewrite, base_from, suspended, min_dictionary, probes, .. } = self;
        // A restart begins again with the first partition, and changes none that is rewritten.
        let includes_base = base_from.is_some() && (probes.is_none() || settings.is_none());
        let at = |from, pass| Some(Progress { from, pass, includes_base, min_dictionary: *min_dictionary });
        let rewrite_from =
            rewrite.as_ref().map(|range| range.start).or(*suspended).or(includes_base.then_some(*next));
        let has_compressed = working.state.compressed;

        if settings.is_none() {
            return match rewrite_from {
                _ if !has_compressed => Some(Progress::NONE),
                Some(from) => at(from, Pass::DecompressingRewrite),
                None => at(*next, Pass::NewHistory),
            };
        }

        let is_requested_or_long = probes.is_none_or(|jobs| jobs >= MAX_PROBES);
        let has_stored_rewrite = working.state.progress.pass == Pass::CompressingRewrite;
        match rewrite_from {
            Some(from) if has_compressed || is_requested_or_long => at(from, Pass::CompressingRewrite),
            None if has_compressed || has_stored_rewrite => at(*next, Pass::NewHistory),
            _ => None,
        }
    }

    /// Call it when new history has reached the file without waiting for compression.
    pub(in crate::mvcc) fn compress_stored_history(&mut self, working: &Working) {
        if self.settings.is_none() {
            return;
        }
        // A long backlog must not delay the next history, which will be in memory. So a rewrite takes it.
        let next = self.next;
        if self.suspended.is_none() && working.has_whole_batch(next) {
            crossed!(MAX_JOB_BYTES);
            let start = self.rewrite.as_ref().map_or(next, |range| range.start);
            let end = working.end_of_closed_extents();
            self.rewrite = Some(start..end);
            self.next = end;
        }
        self.is_behind = self.has_enough_new_extents(working);
    }

    /// Call it when a checkpoint has freed its pages.
    pub(crate) fn resume(&mut self) {
        self.awaits_checkpoint = false;
    }

    /// Whether a job is due even if no extents wait to be written. On a full disk it may make room.
    pub(crate) fn is_due(&self, working: &Working, sweep: &Sweep) -> bool {
        if self.is_behind || (self.is_rewriting() && !sweep.is_erasure_paused) {
            return true;
        }
        !working.tree.disk_state().can_grow()
            && !self.awaits_checkpoint
            && self.has_enough_new_extents(working)
    }

    pub(super) fn has_backlog(&self) -> bool {
        self.running.is_some() || self.is_behind || self.is_rewriting()
    }

    pub(super) fn is_rewriting(&self) -> bool {
        let Compressor { rewrite, base_from, suspended, .. } = self;
        rewrite.is_some() || (base_from.is_some() && suspended.is_none())
    }

    /// The key of the partition that a job is rewriting. On a full disk that job may be lost, so it does not count.
    pub(in crate::mvcc) fn busy_partition(&self, working: &Working) -> Option<&[u8]> {
        let partition = self.running.as_ref()?.partition.as_deref();
        partition.filter(|_| self.is_rewriting() && working.tree.disk_state().can_grow())
    }

    /// The new extents, if they are enough for a job. While the file lacks its reserve, jobs and checkpoints alternate.
    fn new_extents(&self, working: &Working, max_bytes: usize) -> Option<Vec<Revision>> {
        let settings = self.settings.as_ref()?;
        if working.tree.disk_state() == DiskState::Full && self.awaits_checkpoint {
            return None;
        }
        let min_bytes = settings.min_batch_bytes.max(1);
        let (keys, bytes) = working.extents_in(self.next..Revision::END, max_bytes.max(min_bytes)).ok()?;
        (bytes >= min_bytes).then_some(keys)
    }

    fn has_enough_new_extents(&self, working: &Working) -> bool {
        self.new_extents(working, 0).is_some()
    }

    pub(super) fn has_values_to_compress(&self, working: &Working) -> bool {
        !self.was_useless && self.has_enough_new_extents(working)
    }

    /// Starts a job of about `bytes` bytes if one is due. It replaces any job in progress.
    /// `view` must show the working state.
    pub(super) fn begin_job(
        &mut self,
        working: &Working,
        sweep: &mut Sweep,
        bytes: usize,
        max_threads: usize,
        view: impl Fn() -> View,
    ) -> Option<Job> {
        let max_bytes = bytes.clamp(1, MAX_JOB_BYTES.get());
        if working.tree.check_usable().is_err() {
            return None;
        }

        // New history is first, because it is still in memory.
        self.is_behind = false;
        // While nothing compresses, a job only probes a sample. So it keeps up with an early write of any size.
        let probed_bytes = if self.was_useless { bytes.max(1) } else { max_bytes };
        let new_extents = self.new_extents(working, probed_bytes);
        let is_rewrite = new_extents.is_none();
        if is_rewrite && sweep.is_erasure_paused {
            return None;
        }
        let (extents, partition) = match new_extents.or_else(|| self.extents_to_rewrite(working, max_bytes)) {
            Some(extents) => (extents, None),
            None => (Vec::new(), Some(self.partition_to_rewrite(working, sweep, &view)?)),
        };
        if is_rewrite {
            sweep.count_erasure_step();
        }
        self.awaits_checkpoint = !working.tree.disk_state().can_grow();
        let number = JOBS.fetch_add(1, Ordering::Relaxed);
        let [first, last] =
            [extents.first(), extents.last()].map(|key| key.copied().unwrap_or(Revision::END));
        let (partition, start) = partition.unzip();
        self.running = Some(Running {
            number,
            is_rewrite,
            changed: Vec::new(),
            extents: first..=last,
            partition: start,
        });

        let encoder = self.encoder.take();
        let Compressor { settings, min_dictionary, replacement, .. } = self;
        Some(Job {
            number,
            view: view(),
            max_bytes: max_bytes.max(settings.as_ref().map_or(0, |settings| settings.min_batch_bytes)),
            settings: settings.clone(),
            extents,
            partition,
            only_short_from: self.only_short_from.unwrap_or(Revision::END),
            min_dictionary: (*min_dictionary).max(1),
            is_rewrite,
            only_old_dictionaries: is_rewrite && replacement.is_some_and(|part| part.repeated_passes > 0),
            encoder,
            max_threads,
            may_spawn: false,
        })
    }

    /// Ends the rewrite if nothing remains, or if the disk has no space for a second copy of the extents.
    fn extents_to_rewrite(&mut self, working: &Working, mut max_bytes: usize) -> Option<Vec<Revision>> {
        let range = self.rewrite.take()?;
        if !working.tree.disk_state().can_grow() {
            if !self.may_use_reserve() {
                self.suspended = Some(range.start);
                return None;
            }
            let share_of_reserve = working.tree.reserve_bytes() / RESERVE_DIVISOR;
            max_bytes = usize::try_from(share_of_reserve).unwrap_or(max_bytes).clamp(1, max_bytes);
        }

        let (extents, _) = working.extents_in(range.clone(), max_bytes).ok()?;
        if extents.is_empty() {
            return None;
        }
        self.rewrite = Some(range);
        Some(extents)
    }

    /// The job for the next partition of a rewrite that has passed the extents, and that partition's key.
    fn partition_to_rewrite(
        &mut self,
        working: &Working,
        sweep: &mut Sweep,
        view: impl Fn() -> View,
    ) -> Option<(PartitionJob, Vec<u8>)> {
        let from = self.base_from.clone().filter(|_| self.suspended.is_none())?;
        if !working.tree.disk_state().can_grow() && !self.may_use_reserve() {
            self.suspended = Some(self.next);
            return None;
        }
        // An error means a bad page, which ends the next step of maintenance.
        let (step, start) =
            sweep.begin_recoding(working, &from, view).inspect_err(|_| self.base_from = None).ok()?;
        Some((PartitionJob { step, from }, start))
    }

    /// Replaces the runs of a partition, whose values may name the dictionary of this id and `content`.
    fn adopt_partition(
        &mut self,
        working: &mut Working,
        sweep: &mut Sweep,
        done: PartitionDone,
        dictionary: u64,
        content: &[u8],
    ) -> Result<(), Error> {
        let PartitionDone { swept, next, uses_dictionary } = done;
        let recoded = sweep.end_recoding(working, self, swept, |working| {
            let stored_len = working.contents().trusting().dictionary(dictionary)?.map(<[u8]>::len);
            if uses_dictionary && stored_len != Some(content.len()) {
                working.put_dictionary(dictionary, content)?;
            }
            Ok(())
        })?;

        match recoded {
            Recoded::Stale => {}
            Recoded::LacksRoom => self.suspended = Some(self.next),
            Recoded::Installed | Recoded::Unchanged => {
                self.probes = self.probes.filter(|_| !uses_dictionary).map(|jobs| jobs + 1);
                // A rewrite that nobody requested does not read all of a base that has nothing to compress.
                self.base_from = next.filter(|_| self.probes.is_none_or(|jobs| jobs < MAX_PROBES));
                self.replacement.iter_mut().for_each(|part| part.has_passed_partition = true);
            }
        }
        Ok(())
    }

    /// Replaces extents with the results of the job. Ignores any job but the last one.
    pub(super) fn end_job(
        &mut self,
        working: &mut Working,
        sweep: &mut Sweep,
        done: JobDone,
    ) -> Result<(), Error> {
        let JobDone { number, last, groups, partition, dictionary, encoder } = done;
        let Some(job) = self.running.take_if(|running| running.number == number) else {
            return Ok(());
        };
        let content = encoder.as_ref().map_or(&[][..], |encoder| encoder.dictionary());
        if let Some(partition) = partition {
            self.adopt_partition(working, sweep, partition, dictionary, content)?;
        } else {
            self.note_result(&job, &groups);
            let adoption = self.adopt_groups(working, &job, groups, dictionary, content)?;
            self.plan_next_job(working, &job, last, &adoption);
        }
        self.encoder = encoder;

        // A rewrite ends when its range has no extent left.
        if job.is_rewrite
            && let Some(range) = self.rewrite.clone()
        {
            let (remaining, _) = working.extents_in(range, 1)?;
            if remaining.is_empty() {
                self.rewrite = None;
            }
        }
        self.is_behind = self.settings.is_some() && working.has_whole_batch(self.next);
        self.save_progress(working);
        Ok(())
    }

    /// Replaces the extents of those `groups` that are still valid and fit into the file. They were compressed with the
    /// dictionary of this id and `content`.
    fn adopt_groups(
        &mut self,
        working: &mut Working,
        job: &Running,
        groups: Vec<Group>,
        dictionary: u64,
        content: &[u8],
    ) -> Result<Adoption, Error> {
        let mut adoption = Adoption::default();
        for group in groups {
            let is_stale = job.changed.iter().any(|first| group.removes(*first));
            fault!(EngineFault::StaleCompressionAdopted, let is_stale = false);
            if is_stale {
                adoption.has_stale_group = true;
                continue;
            }

            // A dictionary only grows, so its length tells whether it is current. Compaction may also have deleted it.
            let stored_len = working.contents().trusting().dictionary(dictionary)?.map(<[u8]>::len);
            let stores_dictionary = group.uses_dictionary && stored_len != Some(content.len());
            fault!(EngineFault::DictionaryNotStored, let stores_dictionary = stores_dictionary && stored_len.is_none());
            let dictionary_bytes = if stores_dictionary { content.len() } else { 0 };
            if !self.has_room_for(working, &group, dictionary_bytes)? {
                adoption.lacks_room = true;
                if job.is_rewrite {
                    break;
                }
                continue;
            }

            if stores_dictionary {
                working.put_dictionary(dictionary, content)?;
            }
            self.replace(working, &group)?;
            adoption.has_adopted = true;
        }
        Ok(adoption)
    }

    /// Decides whether the next job repeats the extents of `job`, or continues after the revision `last`.
    fn plan_next_job(&mut self, working: &Working, job: &Running, last: Revision, adoption: &Adoption) {
        // There may be room after the dirty pages are written, so the job is repeated once.
        let repeats_for_room = adoption.lacks_room
            && !adoption.has_adopted
            && self.retries == 0
            && working.tree.disk_state() == DiskState::Full
            && working.tree.dirty_bytes() > 0;
        self.awaits_checkpoint = repeats_for_room || (adoption.has_adopted && self.awaits_checkpoint);
        self.retries += 1;

        if job.is_rewrite && adoption.lacks_room {
            self.suspended = self.rewrite.take().map(|range| range.start);
            return;
        }
        let repeats_stale_groups = job.is_rewrite && adoption.has_stale_group && self.retries <= MAX_RETRIES;
        if !repeats_for_room && !repeats_stale_groups {
            self.advance(job, last);
        }
    }
}

impl Working {
    /// Whether compression saves reads from the device, or has done so before. It shrinks the store, which must not end it.
    fn needs_compression(&self) -> bool {
        self.state.compressed || self.tree.in_use_bytes() > self.tree.pager().process_memory() / 2
    }

    fn end_of_closed_extents(&self) -> Revision {
        self.appender.open_extent().unwrap_or(Revision::new(self.state.revision + 1, 0))
    }

    /// Whether the closed extents from `from` on fill a job of the largest size. An error means a bad page, and is left
    /// to the next read that needs the page.
    fn has_whole_batch(&self, from: Revision) -> bool {
        self.extents_in(from..Revision::END, MAX_JOB_BYTES.get())
            .is_ok_and(|(_, bytes)| bytes >= MAX_JOB_BYTES.get())
    }

    /// The keys of the closed extents in a range, up to about `max_bytes`, and their bytes.
    fn extents_in(&self, range: Range<Revision>, max_bytes: usize) -> Result<(Vec<Revision>, usize), Error> {
        let end = self.appender.open_extent().map_or(range.end, |open| open.min(range.end));
        let mut cursor = self.tree.cursor(schema::REVISIONS);
        let mut keys = Vec::new();
        let mut bytes = 0;
        let mut found = cursor.seek(&range.start.to_key())?;
        while found && bytes < max_bytes {
            let first = revision_of(cursor.key())?;
            let len = cursor.value_len();
            found = cursor.next()?;
            // The next write continues a small last extent.
            let is_growing = !found && range.end == Revision::END && len < EXTENT_MIN_BYTES;
            if first >= end || is_growing {
                break;
            }
            keys.push(first);
            bytes += len;
        }
        Ok((keys, bytes))
    }
}
