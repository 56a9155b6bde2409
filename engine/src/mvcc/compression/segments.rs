//! The job of a rewrite for one segment of the base. It is a job like the others, because only one at a time may extend
//! the newest dictionary.

use base::threads;

use super::encoder::Encoder;
use super::job::{EventNumbers, Job, JobDone, append_event};
use super::value::{CompressedEvent, FieldWriter};
use crate::error::Error;
use crate::mvcc::inconsistencies::malformed_record;
use crate::mvcc::layout::record::KeyValue;
use crate::mvcc::{Head, StoredRecord, SweepStep, Swept};

/// After this many plain values in a row that do not compress, only one in [`PROBE_EVERY`] is tried.
const MAX_FAILURES: u32 = 64;
const PROBE_EVERY: u32 = 16;

pub(super) struct SegmentJob {
    pub(super) step: SweepStep,
    /// The first key to rewrite.
    pub(super) from: Vec<u8>,
}

pub(super) struct SegmentDone {
    pub(super) swept: Swept,
    /// Where the rewrite continues; `None` at the end of the base.
    pub(super) next: Option<Vec<u8>>,
    pub(super) uses_dictionary: bool,
}

impl Job {
    pub(super) fn recode_segment(
        &self,
        SegmentJob { step, from }: SegmentJob,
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
                writer = writer.filter(|_| failures <= MAX_FAILURES || failures.is_multiple_of(PROBE_EVERY));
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
        done.segment = Some(SegmentDone { swept, next, uses_dictionary });
        Ok(done)
    }
}
