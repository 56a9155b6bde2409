//! Finds the records and the pages that hold secrets, so that they are not compressed together with other data.

use std::io::{self, Write};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use crate::bolt;
use crate::bolt::{Layout, Writer};
use crate::snapshot::Error;
use crate::snapshot::save::{HISTORY, Pass, SnapshotWriter, emit_buckets};

/// The tag of the key, which is the first field of a `mvccpb.KeyValue`.
const KEY_TAG: u8 = 0x0a;

/// Whether the key of an encoded `mvccpb.KeyValue` has one of the prefixes, or cannot be found.
pub fn is_secret_record(record: &[u8], secret_prefixes: &[Vec<u8>]) -> bool {
    let Some(key) = key_of(record) else { return true };
    secret_prefixes.iter().any(|prefix| key.starts_with(prefix))
}

fn key_of(record: &[u8]) -> Option<&[u8]> {
    let mut rest = record.strip_prefix(&[KEY_TAG])?;
    let length = prost::decode_length_delimiter(&mut rest).ok()?;
    rest.get(..length)
}

impl SnapshotWriter {
    /// Like [`SnapshotWriter::write`], but also tells `sink` whether the bytes may hold a secret. That is true for the
    /// pages with a key that has one of the prefixes, and for all pages outside the history, which have the passwords.
    /// It runs in [`Steps`](engine::Steps).
    pub async fn write_marking_secrets(
        &self,
        secret_prefixes: &[Vec<u8>],
        sink: impl FnMut(&[u8], bool) -> io::Result<()>,
    ) -> Result<(), Error> {
        let page = OpenPage::default();
        let mut pass = Marking::begin(sink, self.layout, &page, secret_prefixes)?;
        emit_buckets(&self.view, &self.meta, self.history, &mut pass).await?;
        Ok(pass.finish()?)
    }
}

/// The leaf that the writer holds. It is written when the next record does not fit, or its bucket ends. The fields are
/// atomic only so that the pass can move between threads.
#[derive(Default)]
struct OpenPage {
    has_secret: AtomicBool,
    was_written: AtomicBool,
}

struct MarkingSink<'a, F> {
    sink: F,
    page: &'a OpenPage,
}

impl<F: FnMut(&[u8], bool) -> io::Result<()>> Write for MarkingSink<'_, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.page.was_written.store(true, Relaxed);
        (self.sink)(bytes, self.page.has_secret.load(Relaxed))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The second pass, for a sink that needs to know which bytes may hold a secret.
struct Marking<'a, F> {
    writer: Writer<MarkingSink<'a, F>>,
    page: &'a OpenPage,
    secret_prefixes: &'a [Vec<u8>],
    is_in_history: bool,
}

impl<'a, F: FnMut(&[u8], bool) -> io::Result<()>> Marking<'a, F> {
    fn begin(
        sink: F,
        layout: Layout,
        page: &'a OpenPage,
        secret_prefixes: &'a [Vec<u8>],
    ) -> Result<Self, bolt::Error> {
        let writer = Writer::begin(MarkingSink { sink, page }, layout)?;
        Ok(Marking { writer, page, secret_prefixes, is_in_history: false })
    }

    fn finish(self) -> Result<(), bolt::Error> {
        self.writer.finish().map(drop)
    }
}

impl<F: FnMut(&[u8], bool) -> io::Result<()>> Pass for Marking<'_, F> {
    fn bucket(&mut self, name: &str) -> Result<(), bolt::Error> {
        // This may write a page of the root bucket, which contains the small buckets.
        self.page.has_secret.store(true, Relaxed);
        self.writer.bucket(name.as_bytes())?;
        self.is_in_history = name == HISTORY;
        self.page.has_secret.store(!self.is_in_history, Relaxed);
        Ok(())
    }

    fn record(&mut self, key: &[u8], value: &[u8]) -> Result<(), bolt::Error> {
        self.page.was_written.store(false, Relaxed);
        self.writer.record(key, value)?;
        // If the writer has written its page, this record is the first of a new one.
        let follows_secret = self.page.has_secret.load(Relaxed) && !self.page.was_written.load(Relaxed);
        let is_secret = !self.is_in_history || is_secret_record(value, self.secret_prefixes);
        self.page.has_secret.store(follows_secret || is_secret, Relaxed);
        Ok(())
    }
}
