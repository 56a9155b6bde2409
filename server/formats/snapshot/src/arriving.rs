//! A store from a snapshot that comes as a stream.

use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::ops::Range;

use bolt::{Arriving, Reader};
use engine::Store;

use crate::take::{refuse_unknown, take_history, take_rest};
use crate::{Compacted, Error, Membership, take};

const WRITE_BYTES: usize = 1 << 20;

/// As [`take()`], for a member of the snapshot's cluster.
///
/// A bbolt file has its pages in no order, so it waits in `spool` until it is whole. But where the sender has told
/// [`Saving::history_bytes`](crate::Saving::history_bytes), these go straight into the store; else `history` is empty.
pub fn take_arriving(
    mut stream: impl Read,
    history: Range<u64>,
    mut spool: File,
    store: &mut Store,
) -> Result<Membership, Error> {
    if history.is_empty() {
        append(stream, &spool)?;
        let file = Reader::open(spool)?;
        take(&file, store, Compacted::AsSaved)?;
        return Membership::read(&file);
    }
    append(stream.by_ref().take(history.start), &spool)?;
    let arriving = Arriving::new(&mut stream, history.clone())?;
    let arrived = take_history(store, |each| arriving.records(each))?;
    spool.seek(SeekFrom::Start(history.end))?;
    append(stream, &spool)?;
    let file = Reader::open(spool)?;
    if !file.bucket(b"key")?.is_some_and(|bucket| arrived.is(&bucket)) {
        return Err(Error::Foreign(format!("its history is not at bytes {history:?}")));
    }
    take_rest(&file, store, refuse_unknown(&file)?, Compacted::AsSaved)?;
    Membership::read(&file)
}

fn append(mut stream: impl Read, spool: &File) -> io::Result<()> {
    let mut writer = BufWriter::with_capacity(WRITE_BYTES, spool);
    io::copy(&mut stream, &mut writer)?;
    writer.flush()
}
