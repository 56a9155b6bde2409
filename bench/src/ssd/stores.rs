//! Opens and closes stores, and removes their files from the page cache.

use std::fs::{self, File};
use std::path::Path;
use std::{io, thread};

use graven::{Options, Store};
use rustix::fs::{Advice, fadvise};

use crate::measure::{Error, Result, printable};
use crate::ssd::values::wrong_data;

/// A store that plans for this little memory reads exactly the pages that it needs, as one that exceeds the memory does.
/// Otherwise it would read ahead, and `get_many` would wait for one page at a time.
pub(crate) const SMALL_MEMORY_BYTES: u64 = 1 << 20;

pub(crate) fn failed(error: graven::Error) -> Error {
    let text = printable(&error.to_string());
    match error {
        graven::Error::Corrupt { .. } => wrong_data(&text),
        graven::Error::NoSpace { .. } => {
            Error::Wrong("the disk is full: free some space, or give a smaller --space".to_owned())
        }
        _ => Error::Wrong(format!("the store failed: {text}")),
    }
}

/// Opens a closed store for reading, with none of its pages in the page cache.
pub(crate) fn open_uncached(dir: &Path) -> Result<Store> {
    evict(dir).map_err(Error::io("evict the files of", dir))?;
    let opened = Options::new().read_only(true).total_memory_bytes(SMALL_MEMORY_BYTES).open(dir);
    let store = opened.map_err(|error| match error {
        // This process has just closed it.
        graven::Error::Unusable { .. } | graven::Error::NotFound { .. } => {
            wrong_data(&printable(&error.to_string()))
        }
        error => failed(error),
    })?;
    // Opening may have read ahead.
    evict(dir).map_err(Error::io("evict the files of", dir))?;
    Ok(store)
}

/// The kernel keeps pages that are mapped or dirty. A closed store has none.
fn evict(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            evict(&entry.path())?;
        } else {
            fadvise(File::open(entry.path())?, 0, None, Advice::DontNeed)?;
        }
    }
    Ok(())
}

/// Runs `work` on a thread for each item, because opening and closing mostly wait for the device.
pub(crate) fn in_parallel<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    thread::scope(|scope| {
        let work = &work;
        let start = |item| thread::Builder::new().spawn_scoped(scope, move || work(item)).map_err(no_thread);
        let threads = items.into_iter().map(start).collect::<Result<Vec<_>>>()?;
        threads.into_iter().map(|thread| thread.join().expect("a panic ends the process")).collect()
    })
}

pub(crate) fn no_thread(error: io::Error) -> Error {
    Error::Wrong(format!("cannot start a thread: {error}: give fewer --threads and --stores"))
}
