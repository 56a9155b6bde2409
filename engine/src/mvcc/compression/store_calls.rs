//! The methods of [`Store`] for compression. They give the [`Compressor`](super::Compressor) the parts of the store that
//! it needs.

use base::threads::CoreCount;

use super::{Compression, Job, JobDone};
use crate::error::Error;
use crate::mvcc::Store;

/// Compression uses half of the cores, up to this many.
const MAX_COMPRESSION_THREADS: usize = 4;

impl Store {
    /// Sets what the writes of [`Store::begin_extents`] compress. A store that was just opened compresses nothing, and
    /// reads what is compressed. If the store has no compressed value yet, its existing history is compressed too. An
    /// interrupted rewrite resumes.
    pub fn set_compression(&mut self, settings: Option<Compression>) {
        self.compressor.configure(&self.working, &mut self.sweep, settings);
    }

    pub(crate) fn start_deferred_compression(&mut self) {
        self.compressor.start_deferred(&self.working, &mut self.sweep);
    }

    /// Replaces the machine's count. [`Store::install`] keeps the setting.
    pub fn set_cores(&mut self, cores: CoreCount) {
        self.cores = cores;
    }

    /// The most threads on which a [`BackgroundWriter`](crate::BackgroundWriter) compresses, including its own.
    pub fn compression_threads(&self) -> usize {
        self.cores.half().min(MAX_COMPRESSION_THREADS)
    }

    /// Starts to store all values as the current settings say: compressed with new dictionaries, or plain. The writes
    /// of [`Store::begin_extents`] do the work.
    pub fn rewrite_values(&mut self) -> Result<(), Error> {
        self.compressor.rewrite_values(&mut self.working)
    }

    /// Whether compression has a backlog, which it processes even if no write follows. Cheap.
    pub fn has_compression_backlog(&self) -> bool {
        self.compressor.has_backlog()
    }

    /// Whether values from before [`Store::set_compression`] or [`Store::rewrite_values`] remain to be visited.
    pub fn is_rewriting_values(&self) -> bool {
        self.compressor.is_rewriting()
    }

    /// The bytes that compression saves in the records that [`Store::data_bytes`] counts. Cheap.
    pub fn saved_bytes(&self) -> u64 {
        self.working.state.saved_bytes.saturating_add(self.working.state.base.saved_bytes)
    }

    /// Whether a job would probably shrink what the next checkpoint writes.
    pub fn has_values_to_compress(&self) -> bool {
        self.compressor.has_values_to_compress(&self.working)
    }

    pub(crate) fn begin_compression(&mut self, bytes: usize) -> Option<Job> {
        if !self.is_published() {
            return None;
        }
        let threads = self.compression_threads();
        self.compressor.begin_job(&self.working, &mut self.sweep, bytes, threads, || self.reader.view())
    }

    pub(crate) fn end_compression(&mut self, done: JobDone) -> Result<(), Error> {
        self.compressor.end_job(&mut self.working, &mut self.sweep, done)
    }

    /// For a planted fault. Returns the id and the whole content.
    pub(crate) fn truncate_newest_dictionary(&mut self) -> Option<(u64, Vec<u8>)> {
        let id = self.contents().newest_dictionary().ok()?;
        let content = self.contents().dictionary(id).ok()??.to_vec();
        self.restore_dictionary(Some((id, content[..content.len() / 2].to_vec())));
        Some((id, content))
    }

    /// For a planted fault.
    pub(crate) fn restore_dictionary(&mut self, dictionary: Option<(u64, Vec<u8>)>) {
        let Some((id, content)) = dictionary else { return };
        if self.working.put_dictionary(id, &content).is_ok() {
            self.publish();
        }
    }
}
