//! The writer of an exclusive transaction. Another thread can apply one buffer of puts while the caller fills the next.

use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::{mem, panic};

use state::local::{self, LocalMember};
use threads::{Kind, lock};

use super::writes::Writes;
use crate::{Error, Result};

pub(super) struct Writer {
    // Declared first, so that the thread ends before the transaction is discarded.
    thread: PutThread,
    /// The thread has a clone while it runs.
    work: Arc<Mutex<Work>>,
}

struct Work {
    exclusive: local::Exclusive,
    /// The buffer that the thread applies. It is empty afterward.
    puts: Writes,
}

/// Dropping it waits for the thread.
struct PutThread {
    handle: Option<JoinHandle<Result<()>>>,
    member: Arc<LocalMember>,
}

impl Writer {
    /// Waits for the writes that are queued, and for an earlier exclusive transaction.
    pub(super) fn begin(member: &Arc<LocalMember>) -> Result<Writer> {
        let exclusive = member.begin_exclusive().map_err(Error::from_member)?;
        let thread = PutThread { handle: None, member: Arc::clone(member) };
        let work = Work { exclusive, puts: Writes::default() };
        Ok(Writer { thread, work: Arc::new(Mutex::new(work)) })
    }

    /// Exchanges `puts` for an empty buffer, and begins to apply them. The next call of any method returns their error.
    pub(super) fn begin_puts(&mut self, puts: &mut Writes) -> Result<()> {
        mem::swap(&mut self.wait()?.puts, puts);
        let work = Arc::clone(&self.work);
        match threads::spawn(Kind::Store, move || lock(&work).apply_puts()) {
            Ok(handle) => self.thread.handle = Some(handle),
            Err(_) => self.wait()?.apply_puts()?,
        }
        Ok(())
    }

    /// Waits for the puts in progress, and frees their buffer.
    pub(super) fn exclusive(&mut self) -> Result<&mut local::Exclusive> {
        let work = self.wait()?;
        work.puts = Writes::default();
        Ok(&mut work.exclusive)
    }

    /// Waits for the puts in progress.
    pub(super) fn into_exclusive(mut self) -> Result<local::Exclusive> {
        self.thread.join()?;
        let work = Arc::into_inner(self.work).expect("the thread has ended");
        Ok(work.into_inner().unwrap_or_else(PoisonError::into_inner).exclusive)
    }

    fn wait(&mut self) -> Result<&mut Work> {
        self.thread.join()?;
        let work = Arc::get_mut(&mut self.work).expect("the thread has ended");
        Ok(work.get_mut().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Work {
    fn apply_puts(&mut self) -> Result<()> {
        let applied = apply_puts(&mut self.exclusive, &self.puts);
        self.puts.clear();
        applied
    }
}

/// The buffer must have only puts without a lease.
pub(super) fn apply_puts(exclusive: &mut local::Exclusive, puts: &Writes) -> Result<()> {
    let written =
        exclusive.write_keys(|keys| puts.puts().try_for_each(|(key, value)| keys.put(key, value, 0)));
    written.flatten().map_err(Error::from_member)
}

impl PutThread {
    fn join(&mut self) -> Result<()> {
        let Some(handle) = self.handle.take() else { return Ok(()) };
        handle.join().unwrap_or_else(|panicked| panic::resume_unwind(panicked))
    }
}

impl Drop for PutThread {
    fn drop(&mut self) {
        let Some(handle) = self.handle.take() else { return };
        if self.member.check_process().is_err() {
            // The child of a `fork` does not have the thread.
            return mem::forget(handle);
        }
        // The puts are discarded anyway. After a storage failure or a panic, the store is already poisoned.
        let _ = handle.join();
    }
}
