//! Items from earlier releases, kept so that programs that use them still compile.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};

use engine::Reader;

use crate::{Accounts, Recorder};

impl Recorder {
    /// Loads the times of revisions from the file, if the member with this cluster id and member id wrote them. Times are
    /// recorded only while `is_current` says that the store has the cluster's revision.
    ///
    /// # Errors
    /// If the thread cannot start.
    #[deprecated(note = "a member confirms each time with a ReadIndex request, which `is_current` cannot do")]
    pub fn start(
        accounts: Arc<Accounts>,
        reader: Reader,
        file: (PathBuf, [u64; 2]),
        mut is_current: Box<dyn FnMut() -> bool + Send>,
    ) -> io::Result<Recorder> {
        // A closed channel reports a failed read.
        let read_index = move || (!is_current()).then(|| mpsc::channel().1);
        Recorder::with_read_index(accounts, reader, file, Box::new(read_index))
    }
}
