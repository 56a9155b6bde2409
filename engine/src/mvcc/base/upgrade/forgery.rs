//! For tests: turns a store into one of a release that had no base. `tests/compat/formats` has files of real releases.

use std::collections::{BTreeMap, BTreeSet};

use crate::btree::{UserMeta, Weight};
use crate::error::Error;
use crate::mvcc::compression::Usage;
use crate::mvcc::layout::extent::Dropped;
use crate::mvcc::read::contents::decode_head;
use crate::mvcc::read::records::record_in;
use crate::mvcc::{Revision, Store};
use crate::schema;

impl Store {
    /// Closes a store whose sweep has not begun, and leaves its file as such a release would. That release's compaction
    /// has scanned the records below the revision `scanned`. With 0 only the state changes, which needs no room.
    pub fn close_as_earlier_release(mut self, scanned: i64) -> Result<(), Error> {
        assert_eq!(self.working.tree.bucket(schema::PARTITIONS).root.count, 0, "the sweep has begun");
        let scan = Revision::new(scanned.clamp(0, self.working.state.compact + 1), 0);
        self.working.close_tail()?;
        let obsolete = self.scan_for_obsolete_records(scan)?;
        self.forge_heads(scan, &obsolete)?;
        self.drop_records(&obsolete)?;
        self.checkpoint_now()?;

        self.working.tree.set_meta(self.earlier_meta(scan));
        drop(self.working.tree.publish());
        self.working.tree.begin_checkpoint().expect("the meta has changed").run(&mut |_| ()).map(drop)
    }

    fn scan_for_obsolete_records(&mut self, scan: Revision) -> Result<BTreeSet<Revision>, Error> {
        let contents = self.contents();
        let mut records = contents.records(Revision::default());
        let (mut obsolete, mut recent_bytes) = (BTreeSet::new(), 0);
        while let Some(record) = records.try_next()?.filter(|record| record.revision < scan) {
            obsolete.extend(record.previous().and_then(Result::ok));
            if record.is_tombstone() && record.revision.main < self.working.state.compact {
                obsolete.insert(record.revision);
            }
            recent_bytes += self.working.state.recent.bytes_of(&record)?;
        }
        drop(records);
        if self.working.state.compressed {
            self.working.state.recent.advance(scan, recent_bytes);
        }
        Ok(obsolete)
    }

    /// Deletes the heads of obsolete tombstones, and takes the checksums from the others below `scan`.
    fn forge_heads(&mut self, scan: Revision, obsolete: &BTreeSet<Revision>) -> Result<(), Error> {
        let mut heads = Vec::new();
        let mut cursor = self.contents().cursor(schema::KEYS);
        let mut found = cursor.first()?;
        while found {
            heads.push((cursor.key().to_vec(), decode_head(cursor.key(), cursor.value()?)?));
            found = cursor.next()?;
        }
        drop(cursor);
        for (key, mut head) in heads {
            if obsolete.contains(&head.revision()) {
                self.working.tree.delete(schema::KEYS, &key)?;
            } else if head.revision() < scan {
                let mut encoded = Vec::new();
                head.location.checksum = None;
                head.encode(&mut encoded);
                self.working.tree.put(schema::KEYS, &key, &encoded, head.weight())?;
            }
        }
        Ok(())
    }

    /// Marks the records in the bucket `dropped`, and deletes the extents that have no others.
    fn drop_records(&mut self, obsolete: &BTreeSet<Revision>) -> Result<(), Error> {
        let contents = self.contents();
        let mut marks = BTreeMap::<Revision, Option<Dropped>>::new();
        let mut references = Usage::default();
        let (mut data_bytes, mut saved_bytes) = (0, 0);
        for revision in obsolete {
            let extent = contents.extent_of(*revision)?.expect("no record is dropped yet");
            let index = extent.find(*revision).expect("no record is dropped yet");
            let record = record_in(&extent, index)?;
            data_bytes += record.data_bytes()?;
            saved_bytes += record.as_stored().saved_bytes()? as u64;

            let mark = marks.entry(extent.first).or_default();
            let dropped = mark.get_or_insert_default();
            dropped.add(index, extent.record_bytes(index));
            if dropped.records as usize == extent.len() {
                references.count_extent(&extent, -1)?;
                *mark = None;
            }
        }

        self.working.state.history_bytes -= data_bytes;
        self.working.state.saved_bytes -= saved_bytes;
        for (first, mark) in marks {
            if let Some(dropped) = mark {
                self.working.state.dropped_bytes += u64::from(dropped.bytes);
                self.working.tree.put(schema::DROPPED, &first.to_key(), &dropped.encode(), Weight::Live)?;
            } else {
                self.working.tree.delete(schema::REVISIONS, &first.to_key())?;
            }
        }
        self.compressor.update_references(&mut self.working, &references)
    }

    /// The offsets are those of `layout/state.rs`.
    fn earlier_meta(&self, scan: Revision) -> UserMeta {
        let mut meta = self.working.state.encode();
        let long_keys = u8::from(self.working.state.long_keys);
        // The version, and the flags.
        (meta[0], meta[92]) = if self.working.state.compressed { (6, long_keys) } else { (3 + long_keys, 0) };
        meta[20..28].copy_from_slice(&scan.main.to_le_bytes());
        // The flag by which a rewrite includes the base, and the base's own counters.
        meta[140] &= !4;
        meta[156..244].fill(0);
        meta
    }
}
