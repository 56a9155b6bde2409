//! The background work of compression: reading a batch of extents from a view, and building their replacements.

use std::ops::Range;

use zstd::zstd_safe::{self, CCtx, CDict};

use super::Compression;
use super::dictionaries::EMPTY_DICTIONARY;
use super::learn::Samples;
use super::value::encode_field;
use crate::error::Error;
use crate::mvcc::contents::{Contents, inconsistent};
use crate::mvcc::extent::{Dropped, REPACKED};
use crate::mvcc::record::{KeyValue, Record, split_at_value};
use crate::mvcc::records::{parse_extent, record_in, revision_of};
use crate::mvcc::repack::Group;
use crate::mvcc::{Revision, View, varint};
use crate::schema;

/// Lower levels have too small a hash table for a whole dictionary.
const LEVEL: i32 = 3;
/// Every this many values, one is a sample for the dictionary.
const SAMPLE_EVERY: usize = 4;
/// The probe compresses this many bytes of values from each of this many extents.
const PROBE_BYTES: usize = 4 << 10;
const PROBE_EXTENTS: usize = 16;

/// Whether a saving justifies the cost of decompressing: a third. Random text saves a quarter.
fn saves_enough(plain: usize, compressed: usize) -> bool {
    compressed * 3 <= plain * 2
}

/// A batch of extents to compress, or to decompress if there are no settings.
pub(crate) struct Job {
    pub(super) number: u64,
    pub(super) view: View,
    pub(super) settings: Option<Compression>,
    /// The keys of the extents. The job may stop earlier.
    pub(super) extents: Vec<Revision>,
    pub(super) max_bytes: usize,
    /// Dictionaries with a lower id are not continued.
    pub(super) min_dictionary: u64,
    /// The extents are old: they may be compressed already, and reading them is paced.
    pub(super) is_rewrite: bool,
}

pub(crate) struct JobDone {
    pub(super) number: u64,
    /// The extents up to this revision were visited, and the new ones begin no later.
    pub(super) last: Revision,
    pub(super) groups: Vec<Group>,
    pub(super) dictionary: Dictionary,
}

#[derive(Default)]
pub(super) struct Dictionary {
    pub(super) id: u64,
    pub(super) content: Vec<u8>,
}

/// The plain records of consecutive extents.
#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    records: Vec<(Revision, Range<usize>)>,
    extents: Vec<Source>,
}

struct Source {
    first: Revision,
    dropped: Option<Dropped>,
    /// Indexes in [`Batch::records`].
    records: Range<usize>,
    /// The stored extent, if it has compressed records.
    compressed: Option<Vec<u8>>,
}

impl Job {
    pub(crate) fn run(self, pace: &mut dyn FnMut(u64)) -> Result<JobDone, Error> {
        let contents = self.view.contents().verifying();
        let last = *self.extents.last().expect("a job has extents");
        let mut done =
            JobDone { number: self.number, last, groups: Vec::new(), dictionary: Dictionary::default() };
        let pace = &mut |bytes: usize| {
            if self.is_rewrite {
                pace(bytes as u64)
            }
        };
        if !self.is_worthwhile(&contents, pace)? {
            return Ok(done);
        }
        let batch = self.read(&contents, pace)?;
        done.last = batch.records.last().map_or(last, |(revision, _)| *revision);
        let mut encoder = None;
        if let Some(settings) = &self.settings {
            done.dictionary = self.learn(&contents, settings, &batch)?;
            encoder = Some(Encoder::new(settings, &done.dictionary));
        }
        done.groups = batch.encode(encoder)?;
        Ok(done)
    }

    /// Whether the batch may have compressed records, or a sample of its values compresses.
    fn is_worthwhile(&self, contents: &Contents<'_>, pace: &mut dyn FnMut(usize)) -> Result<bool, Error> {
        let bucket = contents.bucket(schema::REVISIONS);
        for first in self.extents.iter().filter(|_| self.is_rewrite && has_dictionaries(contents)) {
            if bucket.floor(first.to_number())?.is_some_and(|found| found.weight() == REPACKED) {
                return Ok(true);
            }
        }
        let Some(settings) = &self.settings else { return Ok(false) };
        let mut sample = Vec::new();
        for first in self.extents.iter().step_by(self.extents.len().div_ceil(PROBE_EXTENTS)) {
            let Some(extent) = contents.extent_of(*first)? else { continue };
            let end = sample.len() + PROBE_BYTES;
            for index in 0..extent.len() {
                let kv = key_value(&record_in(&extent, index)?)?;
                if settings.accepts(kv.key, kv.value.len()) {
                    sample.extend_from_slice(&kv.value[..kv.value.len().min(end - sample.len())]);
                }
                if sample.len() == end {
                    break;
                }
            }
            pace(extent.bytes());
        }
        let mut frame = Vec::with_capacity(zstd_safe::compress_bound(sample.len()));
        Ok(!sample.is_empty()
            && zstd_safe::compress(&mut frame, &sample, 1).is_ok_and(|len| saves_enough(sample.len(), len)))
    }

    /// Reads verified copies of the records that are not dropped.
    fn read(&self, contents: &Contents<'_>, pace: &mut dyn FnMut(usize)) -> Result<Batch, Error> {
        let (mut batch, mut buffer) = (Batch::default(), Vec::new());
        let mut cursor = contents.copying_cursor(schema::REVISIONS);
        cursor.seek(&self.extents[0].to_key())?;
        while batch.extents.len() < self.extents.len() && batch.bytes.len() < self.max_bytes {
            cursor.load()?;
            let first = revision_of(cursor.key())?;
            let (extent, dropped) = (parse_extent(first, cursor.value())?, contents.dropped(first)?);
            let (start, mut is_compressed) = (batch.records.len(), false);
            for index in 0..extent.len() {
                let record = record_in(&extent, index)?;
                is_compressed |= record.as_stored().plain().is_none();
                if dropped.as_ref().is_none_or(|dropped| !dropped.has(index)) {
                    let at = batch.bytes.len();
                    record.put_links(&mut batch.bytes);
                    batch.bytes.extend_from_slice(contents.read_record(record.as_stored(), &mut buffer)?);
                    batch.records.push((record.revision, at..batch.bytes.len()));
                }
            }
            let compressed = is_compressed.then(|| cursor.value().to_vec());
            batch.extents.push(Source { first, dropped, records: start..batch.records.len(), compressed });
            pace(extent.bytes());
            cursor.next()?;
        }
        Ok(batch)
    }

    /// Continues the newest dictionary, or begins a new one if that is full.
    fn learn(
        &self,
        contents: &Contents<'_>,
        settings: &Compression,
        batch: &Batch,
    ) -> Result<Dictionary, Error> {
        let values = (0..batch.records.len()).filter_map(|index| key_value(&batch.record(index).1).ok());
        let values = values.filter(|kv| settings.accepts(kv.key, kv.value.len())).map(|kv| kv.value);
        let samples = Samples::new(values.step_by(SAMPLE_EVERY));
        let id = contents.newest_dictionary()?;
        if id >= self.min_dictionary {
            let mut cursor = contents.copying_cursor(schema::DICTIONARIES);
            cursor.seek(&id.to_be_bytes())?;
            cursor.load()?;
            let mut content = cursor.value().to_vec();
            if content.starts_with(&EMPTY_DICTIONARY) && samples.extend(&mut content) {
                return Ok(Dictionary { id, content });
            }
        }
        let mut content = EMPTY_DICTIONARY.to_vec();
        samples.extend(&mut content);
        Ok(Dictionary { id: (id + 1).max(self.min_dictionary), content })
    }
}

fn has_dictionaries(contents: &Contents<'_>) -> bool {
    contents.bucket(schema::DICTIONARIES).root.count > 0
}

fn key_value<'r>(record: &Record<'r>) -> Result<KeyValue<'r>, Error> {
    let revision = record.revision;
    KeyValue::parse(record.event())
        .ok_or_else(|| inconsistent(format_args!("the record of revision {revision:?} is malformed")))
}

impl Batch {
    fn record(&self, index: usize) -> (&[u8], Record<'_>) {
        let (revision, range) = &self.records[index];
        let bytes = &self.bytes[range.clone()];
        (bytes, Record::parse(*revision, bytes).expect("the links were parsed when they were copied"))
    }

    /// Builds the new extents. A plain extent in which nothing compresses stays as it is, and ends a group.
    fn encode(&self, mut encoder: Option<Encoder<'_>>) -> Result<Vec<Group>, Error> {
        let (mut groups, mut group) = (Vec::new(), Group::default());
        for source in &self.extents {
            let mut compress = |index| match &mut encoder {
                Some(encoder) => encoder.compress(&self.record(index).1),
                None => Ok(None),
            };
            let compressed: Vec<_> = source.records.clone().map(&mut compress).collect::<Result<_, _>>()?;
            if source.compressed.is_none() && compressed.iter().all(Option::is_none) {
                groups.extend(std::mem::take(&mut group).finish());
                continue;
            }
            if let Some(old) = &source.compressed {
                group.remove_compressed(&parse_extent(source.first, old)?, source.dropped.as_ref())?;
            }
            group.remove(source.first, source.dropped.clone());
            for (index, compressed) in source.records.clone().zip(compressed) {
                let (plain, record) = self.record(index);
                match compressed {
                    Some(bytes) => group.push_compressed(record.revision, &bytes)?,
                    None => group.push(record.revision, plain),
                }
            }
        }
        groups.extend(group.finish());
        Ok(groups)
    }
}

struct Encoder<'j> {
    settings: &'j Compression,
    /// The id and the length.
    dictionary: (u64, usize),
    prepared: CDict<'static>,
    zstd: CCtx<'static>,
    frame: Vec<u8>,
}

impl<'j> Encoder<'j> {
    fn new(settings: &'j Compression, Dictionary { id, content }: &Dictionary) -> Encoder<'j> {
        let (dictionary, prepared) = ((*id, content.len()), CDict::create(content, LEVEL));
        Encoder { settings, dictionary, prepared, zstd: CCtx::create(), frame: Vec::new() }
    }

    /// The compressed form of a plain record; `None` if it stays plain.
    fn compress(&mut self, record: &Record<'_>) -> Result<Option<Vec<u8>>, Error> {
        let KeyValue { key, value, .. } = key_value(record)?;
        if !self.settings.accepts(key, value.len()) {
            return Ok(None);
        }
        self.frame.clear();
        self.frame.reserve(zstd_safe::compress_bound(value.len()));
        let len = self.zstd.compress_using_cdict(&mut self.frame, value, &self.prepared);
        if !len.is_ok_and(|len| saves_enough(value.len(), len)) {
            return Ok(None);
        }
        let (before, rest) = split_at_value(record.event()).expect("the event was parsed");
        let after = &rest[1 + varint::length(value.len() as u64) + value.len()..];
        let mut bytes = Vec::with_capacity(before.len() + self.frame.len() + 64);
        record.put_links(&mut bytes);
        bytes.extend_from_slice(before);
        encode_field(&mut bytes, value, self.dictionary, &self.frame);
        bytes.extend_from_slice(after);
        Ok(Some(bytes))
    }
}
