//! The whole history as a stream: for snapshots, backups and hashes, and back into a store.

mod bump;
pub(super) mod copied_records;
mod crc;
pub(super) mod etcd_records;
pub(super) mod hash;
mod old_states;
mod sorter;
pub(super) mod stored_form;

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use base::thresholds::crossed;

use crate::thresholds::EXPORT_STEP_BYTES;

/// Divides a long export into steps, between which it needs no thread.
///
/// Such an export is a future that waits for nothing: each poll runs one step. So a caller whose output is full stops
/// polling, and continues later on any thread.
#[derive(Debug, Default)]
pub struct Steps {
    /// The bytes of the current step.
    bytes: usize,
}

impl Steps {
    /// Counts `bytes`. Awaiting the result ends the step, if it is full.
    #[inline]
    pub fn add(&mut self, bytes: usize) -> impl Future<Output = ()> + Send + use<> {
        self.bytes += bytes;
        let mut is_due = self.bytes >= EXPORT_STEP_BYTES.get();
        if is_due {
            crossed!(EXPORT_STEP_BYTES);
            self.bytes = 0;
        }
        poll_fn(move |context| {
            if !std::mem::take(&mut is_due) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        })
    }

    /// Awaiting the result ends the step.
    pub fn end(&mut self) -> impl Future<Output = ()> + Send + use<> {
        self.add(EXPORT_STEP_BYTES.get())
    }

    /// Runs all steps of an export on this thread.
    pub fn run_all<T>(export: impl Future<Output = T>) -> T {
        let mut export = pin!(export);
        loop {
            if let Poll::Ready(result) = export.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return result;
            }
        }
    }
}
