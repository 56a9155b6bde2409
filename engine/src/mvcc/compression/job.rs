//! The background work of compression: reading a batch of extents from a view, and building their replacements.
//!
//! A large batch of new history is split among several threads. Only the first part adds samples to the dictionary. The
//! others use it as it was at the start of the job.
//!
//! The rewrite of one partition of the base is a job like the others, because only one at a time may extend the newest
//! dictionary.

use std::ops::Range;
use std::thread;

use base::threads;
use base::thresholds::crossed;

use super::Compression;
use super::encoder::Encoder;
use super::group::Group;
use super::value::{CompressedEvent, FieldWriter, saves_enough};
use crate::error::Error;
use crate::mvcc::inconsistencies::malformed_record;
use crate::mvcc::layout::extent::{Dropped, Extent, REPACKED};
use crate::mvcc::layout::record::{KeyValue, Record, TAG_BYTES, split_at_value};
use crate::mvcc::layout::varint;
use crate::mvcc::read::contents::Contents;
use crate::mvcc::read::records::{parse_extent, record_in, revision_of};
use crate::mvcc::{Head, Revision, StoredRecord, SweepStep, Swept, View};
use crate::schema;
use crate::thresholds::{FULL_DICTIONARY_BYTES, MAX_UNCOMPRESSED_VALUES, MIN_PART_EXTENTS};

/// The probe compresses this many bytes of values from each of this many extents.
const PROBE_BYTES: usize = 4 << 10;
const PROBE_EXTENTS: usize = 16;
const PROBE_ZSTD_LEVEL: i32 = 1;

/// A batch of extents to compress, or to decompress if there are no settings.
pub(crate) struct Job {
    pub(super) number: u64,
    pub(super) view: View,
    pub(super) settings: Option<Compression>,
    /// The keys of the extents. The job may stop earlier.
    pub(super) extents: Vec<Revision>,
    /// Takes the place of the extents.
    pub(super) partition: Option<PartitionJob>,
    /// The extents from this key on have only short values, so the probe need not read them.
    pub(super) only_short_from: Revision,
    pub(super) max_bytes: usize,
    /// Dictionaries with a lower id are not continued.
    pub(super) min_dictionary: u64,
    /// The extents are old: they may be compressed already, and reading them is paced.
    pub(super) is_rewrite: bool,
    /// Only the extents that name a dictionary below `min_dictionary` are replaced.
    pub(super) only_old_dictionaries: bool,
    /// The encoder of the previous job.
    pub(super) encoder: Option<Box<Encoder>>,
    /// Includes the thread that runs the job.
    pub(super) max_threads: usize,
    /// Whether the job may start threads.
    pub(in crate::mvcc) may_spawn: bool,
}

pub(crate) struct JobDone {
    pub(super) number: u64,
    /// The extents up to this revision were visited, and the new ones begin no later.
    pub(super) last: Revision,
    pub(super) groups: Vec<Group>,
    pub(super) partition: Option<PartitionDone>,
    /// The id of the encoder's dictionary.
    pub(super) dictionary: u64,
    pub(super) encoder: Option<Box<Encoder>>,
}

/// The replacements of consecutive extents.
struct Encoded {
    groups: Vec<Group>,
    /// See [`JobDone::last`].
    last: Revision,
}

impl Job {
    pub(crate) fn run(mut self, pace: &mut dyn FnMut(u64)) -> Result<JobDone, Error> {
        let contents = self.view.contents().verifying();
        let encoder = self.encoder.take();
        let partition = self.partition.take();
        let last = self.extents.last().copied().unwrap_or_default();
        let mut done = JobDone {
            number: self.number,
            last,
            groups: Vec::new(),
            partition: None,
            dictionary: 0,
            encoder,
        };
        if let Some(partition) = partition {
            return self.recode_partition(partition, done, pace);
        }
        let pace = &mut |bytes: usize| {
            if self.is_rewrite {
                pace(bytes as u64)
            }
        };
        if !self.is_worthwhile(&contents, pace)? {
            return Ok(done);
        }

        if self.settings.is_some() {
            let encoder = done.encoder.get_or_insert_with(|| Box::new(Encoder::new()));
            done.dictionary = self.choose_dictionary(&contents, encoder)?;
        }

        let id = done.dictionary;
        let parts = self.count_parts();
        let encoded = match done.encoder.as_deref_mut() {
            // The other threads add no samples, so they need a dictionary that has some.
            Some(encoder) if parts > 1 && !encoder.dictionary().is_empty() => {
                self.encode_in_parallel(parts, encoder, id)?
            }
            Some(encoder) => self.encode(&self.extents, Some((encoder, id)), pace)?,
            None => self.encode(&self.extents, None, pace)?,
        };
        done.groups = encoded.groups;
        done.last = encoded.last;
        Ok(done)
    }

    /// The number of threads among which the extents may be split.
    fn count_parts(&self) -> usize {
        if !self.may_spawn || self.is_rewrite {
            return 1;
        }
        self.max_threads.min(self.extents.len() / MIN_PART_EXTENTS.get())
    }

    /// Like [`Job::encode`], for all extents. The results after a part that has stopped early are discarded.
    fn encode_in_parallel(&self, parts: usize, encoder: &mut Encoder, id: u64) -> Result<Encoded, Error> {
        let parts: Vec<_> = self.extents.chunks(self.extents.len().div_ceil(parts)).collect();
        thread::scope(|scope| {
            let spawn = |part| {
                crossed!(MIN_PART_EXTENTS, let id = id + 1);
                let mut encoder = encoder.fixed_copy();
                let encode = move || {
                    // So much new history means that writes may soon wait for it.
                    threads::set_paced(false);
                    self.encode(part, Some((&mut encoder, id)), &mut |_| ())
                };
                threads::spawn_scoped(threads::Kind::Job, scope, encode).ok()
            };
            // A later job takes the parts for which no thread can be started.
            let threads: Vec<_> = parts[1..].iter().copied().map_while(spawn).collect();
            let mut all = self.encode(parts[0], Some((encoder, id)), &mut |_| ())?;

            for (previous, thread) in parts.iter().zip(threads) {
                let encoded = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
                let previous_stopped_early = previous.last().is_some_and(|last_key| all.last < *last_key);
                if previous_stopped_early {
                    break;
                }
                all.groups.extend(encoded.groups);
                all.last = encoded.last;
            }
            Ok(all)
        })
    }

    /// Builds the replacements of consecutive extents, until the batch or the dictionary is full. `encoder` comes with
    /// the id of its dictionary.
    fn encode(
        &self,
        extents: &[Revision],
        encoder: Option<(&mut Encoder, u64)>,
        pace: &mut dyn FnMut(usize),
    ) -> Result<Encoded, Error> {
        let contents = self.view.contents().verifying();
        let mut last = extents[0];
        let writer = encoder.map(|(encoder, id)| FieldWriter::new(encoder, id));
        let compression = self.settings.as_ref().zip(writer);
        let mut output = Output { compression, ..Output::default() };
        // The cursor returns verified copies.
        let mut cursor = contents.copying_cursor(schema::REVISIONS);
        cursor.seek(&extents[0].to_key())?;
        for _ in extents {
            cursor.load()?;
            let extent = parse_extent(revision_of(cursor.key())?, cursor.value())?;
            if self.only_old_dictionaries && !names_dictionary_before(&extent, self.min_dictionary)? {
                output.end_group();
                last = extent.first;
            } else {
                last = output.add(&contents, &extent)?;
            }
            pace(extent.bytes());
            if output.plain_bytes >= self.max_bytes || output.is_dictionary_full() {
                break;
            }
            cursor.next()?;
        }
        output.end_group();
        Ok(Encoded { groups: output.groups, last })
    }

    /// Whether the batch may have compressed records, or a sample of its values compresses.
    fn is_worthwhile(&self, contents: &Contents<'_>, pace: &mut dyn FnMut(usize)) -> Result<bool, Error> {
        let bucket = contents.bucket(schema::REVISIONS);
        if self.is_rewrite && has_dictionaries(contents) {
            // Only a repacked extent can have compressed records.
            for first in &self.extents {
                if bucket.floor(first.to_number())?.is_some_and(|found| found.weight() == REPACKED) {
                    return Ok(true);
                }
            }
        }

        let sample = self.sample(contents, pace)?;
        if sample.is_empty() {
            return Ok(false);
        }
        let mut frame = Vec::with_capacity(zstd_safe::compress_bound(sample.len()));
        let compressed = zstd_safe::compress(&mut frame, &sample, PROBE_ZSTD_LEVEL);
        Ok(compressed.is_ok_and(|len| saves_enough(sample.len(), len)))
    }

    /// The bytes that the probe compresses.
    pub(super) fn sample(
        &self,
        contents: &Contents<'_>,
        pace: &mut dyn FnMut(usize),
    ) -> Result<Vec<u8>, Error> {
        let mut sample = Vec::new();
        let Some(settings) = &self.settings else { return Ok(sample) };
        let probed = self.extents.iter().step_by(self.extents.len().div_ceil(PROBE_EXTENTS));
        for first in probed.take_while(|first| **first < self.only_short_from) {
            let Some(extent) = contents.extent_of(*first)? else { continue };
            let end = sample.len() + PROBE_BYTES;
            for index in 0..extent.len() {
                let kv = key_value(&record_in(&extent, index)?)?;
                if settings.accepts(kv.key, kv.value.len()) {
                    let len = kv.value.len().min(end - sample.len());
                    sample.extend_from_slice(&kv.value[..len]);
                }
                if sample.len() == end {
                    break;
                }
            }
            pace(extent.bytes());
        }
        Ok(sample)
    }

    /// Continues the newest dictionary, or begins a new one if that is full. Returns the id.
    pub(super) fn choose_dictionary(
        &self,
        contents: &Contents<'_>,
        encoder: &mut Encoder,
    ) -> Result<u64, Error> {
        let id = contents.newest_dictionary()?;
        if id >= self.min_dictionary {
            let mut cursor = contents.copying_cursor(schema::DICTIONARIES);
            cursor.seek(&id.to_be_bytes())?;
            if !Encoder::is_full(cursor.value_len()) {
                cursor.load()?;
                encoder.set_dictionary(cursor.value());
                return Ok(id);
            }
            crossed!(FULL_DICTIONARY_BYTES, {
                encoder.set_dictionary(&[]);
                return Ok(id);
            });
        }
        encoder.set_dictionary(&[]);
        Ok((id + 1).max(self.min_dictionary))
    }
}

fn has_dictionaries(contents: &Contents<'_>) -> bool {
    contents.bucket(schema::DICTIONARIES).root.count > 0
}

fn names_dictionary_before(extent: &Extent<'_>, id: u64) -> Result<bool, Error> {
    for index in 0..extent.len() {
        let event = CompressedEvent::of(record_in(extent, index)?.as_stored())?;
        if event.is_some_and(|event| event.dictionary < id) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn key_value<'r>(record: &Record<'r>) -> Result<KeyValue<'r>, Error> {
    KeyValue::parse(record.event()).ok_or_else(|| malformed_record(record.revision))
}

/// The sweep corrects the numbers of a blind put without decompressing it. So that value must not depend on the bytes
/// before it, nor on their length.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EventNumbers {
    Final,
    MayChange,
}

/// Appends a plain event that was parsed, with a compressed value if there is a `writer` and it pays. Returns whether it
/// does.
pub(super) fn append_event(
    event: &[u8],
    value_len: usize,
    numbers: EventNumbers,
    writer: Option<&mut FieldWriter<'_>>,
    out: &mut Vec<u8>,
) -> bool {
    let (before, from_value) = split_at_value(event).expect("the event was parsed");
    let value_at = before.len() + TAG_BYTES + varint::length(value_len as u64);
    let value_end = value_at + value_len;
    let text_at = if numbers == EventNumbers::Final { 0 } else { value_at };

    out.extend_from_slice(before);
    let is_compressed =
        writer.is_some_and(|writer| writer.append(&event[text_at..value_end], value_at - text_at, out));
    out.extend_from_slice(if is_compressed { &event[value_end..] } else { from_value });
    is_compressed
}

/// The new form of a record.
struct EncodedRecord {
    revision: Revision,
    /// Its place in [`Output::bytes`].
    range: Range<usize>,
    is_compressed: bool,
}

/// The new extents of a job.
#[derive(Default)]
struct Output<'j> {
    compression: Option<(&'j Compression, FieldWriter<'j>)>,
    groups: Vec<Group>,
    group: Group,
    plain_bytes: usize,
    /// The records of the current extent.
    records: Vec<EncodedRecord>,
    bytes: Vec<u8>,
    decompressed: Vec<u8>,
}

impl Output<'_> {
    /// Adds the records that are not dropped, and returns the last revision. A plain extent in which nothing
    /// compresses stays as it is, and ends a group.
    fn add(&mut self, contents: &Contents<'_>, extent: &Extent<'_>) -> Result<Revision, Error> {
        let dropped = contents.dropped(extent.first)?;
        let mut was_compressed = false;
        let mut last = extent.first;
        self.records.clear();
        self.bytes.clear();
        for index in 0..extent.len() {
            let record = record_in(extent, index)?;
            was_compressed |= record.as_stored().plain().is_none();
            last = last.max(record.revision);
            if dropped.as_ref().is_none_or(|dropped| !dropped.has(index)) {
                self.encode(contents, record)?;
            }
        }
        if was_compressed || self.records.iter().any(|record| record.is_compressed) {
            self.replace(extent, dropped, was_compressed)?;
        } else {
            self.end_group();
        }
        Ok(last)
    }

    /// Appends the new form of a record: with a compressed value if the settings allow that and it pays, otherwise plain.
    fn encode(&mut self, contents: &Contents<'_>, record: Record<'_>) -> Result<(), Error> {
        let event = contents.read_record(record.as_stored(), &mut self.decompressed)?;
        threads::pace_item(event.len());
        let KeyValue { key, value, .. } = key_value(&record.with_event(event))?;

        let start = self.bytes.len();
        record.put_links(&mut self.bytes);
        let writer = self.compression.as_mut().filter(|(settings, _)| {
            settings.accepts(key, value.len())
                && !(settings.keeps_plain_values && record.as_stored().plain().is_some())
        });
        let numbers = if record.is_blind() { EventNumbers::MayChange } else { EventNumbers::Final };
        let is_compressed =
            append_event(event, value.len(), numbers, writer.map(|(_, writer)| writer), &mut self.bytes);

        self.records.push(EncodedRecord {
            revision: record.revision,
            range: start..self.bytes.len(),
            is_compressed,
        });
        self.plain_bytes += event.len();
        Ok(())
    }

    fn replace(
        &mut self,
        old: &Extent<'_>,
        dropped: Option<Dropped>,
        was_compressed: bool,
    ) -> Result<(), Error> {
        if was_compressed {
            self.group.remove_compressed(old, dropped.as_ref())?;
        }
        self.group.remove(old.first, dropped);
        for EncodedRecord { revision, range, is_compressed } in self.records.drain(..) {
            if is_compressed {
                self.group.push_compressed(revision, &self.bytes[range])?;
            } else {
                self.group.push(revision, &self.bytes[range]);
            }
        }
        Ok(())
    }

    fn end_group(&mut self) {
        if let Some(group) = std::mem::take(&mut self.group).finish() {
            self.groups.push(group);
        }
    }

    fn is_dictionary_full(&self) -> bool {
        let Some((_, writer)) = &self.compression else { return false };
        Encoder::is_full(writer.encoder.dictionary().len())
    }
}

/// Beyond [`MAX_UNCOMPRESSED_VALUES`], one value in this many is tried.
const PROBE_EVERY: u32 = 16;

pub(super) struct PartitionJob {
    pub(super) step: SweepStep,
    /// The first key to rewrite.
    pub(super) from: Vec<u8>,
}

pub(super) struct PartitionDone {
    pub(super) swept: Swept,
    /// Where the rewrite continues; `None` at the end of the base.
    pub(super) next: Option<Vec<u8>>,
    pub(super) uses_dictionary: bool,
}

impl Job {
    pub(super) fn recode_partition(
        &self,
        PartitionJob { step, from }: PartitionJob,
        mut done: JobDone,
        pace: &mut dyn FnMut(u64),
    ) -> Result<JobDone, Error> {
        let contents = self.view.contents().verifying();
        let mut compression = None;
        if let Some(settings) = &self.settings {
            let encoder = done.encoder.get_or_insert_with(|| Box::new(Encoder::new()));
            done.dictionary = self.choose_dictionary(&contents, encoder)?;
            compression = Some((settings, FieldWriter::new(encoder, done.dictionary)));
        }

        let mut uses_dictionary = false;
        let mut failures = 0_u32;
        let mut buffer = Vec::new();
        let mut recode = |stored: StoredRecord<'_>, head: &Head, out: &mut Vec<u8>| {
            let old = CompressedEvent::of(stored)?;
            let is_current = match (&old, &compression) {
                (Some(old), Some(_)) => old.dictionary >= self.min_dictionary,
                (Some(_), None) => false,
                (None, Some((settings, _))) => settings.keeps_plain_values || self.only_old_dictionaries,
                (None, None) => true,
            };
            if is_current {
                return Ok(false);
            }

            let event = contents.read_renumbered(stored, head, &mut buffer)?;
            threads::pace_item(event.len());
            let KeyValue { key, value, .. } =
                KeyValue::parse(event).ok_or_else(|| malformed_record(head.revision()))?;
            let mut writer = compression.as_mut().filter(|(settings, _)| settings.accepts(key, value.len()));
            if writer.is_some() && old.is_none() {
                failures += 1;
                if failures > MAX_UNCOMPRESSED_VALUES.get() && !failures.is_multiple_of(PROBE_EVERY) {
                    crossed!(MAX_UNCOMPRESSED_VALUES);
                    writer = None;
                }
            }
            let writer = writer.map(|(_, writer)| writer);
            let is_compressed = append_event(event, value.len(), EventNumbers::Final, writer, out);
            if is_compressed {
                (uses_dictionary, failures) = (true, 0);
            }
            Ok(is_compressed || old.is_some())
        };
        let (swept, next) = step.run_recoding(&from, &mut recode, pace)?;
        drop(compression);
        done.partition = Some(PartitionDone { swept, next, uses_dictionary });
        Ok(done)
    }
}
