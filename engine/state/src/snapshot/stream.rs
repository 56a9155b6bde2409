//! Restores a store from a streamed snapshot.

use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::ops::Range;

use engine::Store;

use crate::bolt::{BucketStream, Reader};
use crate::snapshot::restore::{check_meta, restore_history, restore_rest};
use crate::snapshot::{Compacted, Error, Membership, restore};

const WRITE_BYTES: usize = 1 << 20;

/// Like [`restore()`], for a member of the snapshot's cluster.
///
/// A bbolt file's pages can be in any order, so the stream is first written to `spool`. If the sender provides
/// [`SnapshotWriter::history_bytes`](crate::snapshot::SnapshotWriter::history_bytes), that range goes directly into the store.
/// Otherwise `history` is empty.
pub fn restore_stream(
    mut stream: impl Read,
    history: Range<u64>,
    mut spool: File,
    store: &mut Store,
) -> Result<Membership, Error> {
    if history.is_empty() {
        append(stream, &spool)?;
        let file = Reader::open(spool)?;
        restore(&file, store, Compacted::AsSaved)?;
        return Membership::read(&file);
    }

    // The spool gets the pages before and after the history, at their offsets, and a hole in between.
    append(stream.by_ref().take(history.start), &spool)?;
    let bucket_stream = BucketStream::new(&mut stream, history.clone())?;
    let streamed = restore_history(store, |each| bucket_stream.records(each))?;
    spool.seek(SeekFrom::Start(history.end))?;
    append(stream, &spool)?;

    // Only the root bucket, at the end of the file, confirms that the streamed pages were the history.
    let file = Reader::open(spool)?;
    let has_streamed_history = file.bucket(b"key")?.is_some_and(|bucket| streamed.is(&bucket));
    if !has_streamed_history {
        return Err(Error::Foreign(format!("its history is not at bytes {history:?}")));
    }
    let compact_revision = check_meta(&file)?;
    restore_rest(&file, store, compact_revision, Compacted::AsSaved)?;
    Membership::read(&file)
}

fn append(mut stream: impl Read, spool: &File) -> io::Result<()> {
    let mut writer = BufWriter::with_capacity(WRITE_BYTES, spool);
    io::copy(&mut stream, &mut writer)?;
    writer.flush()
}
