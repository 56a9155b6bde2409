//! Lets a test check that long work calls [`pace`](crate::threads::pace).

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::panic::Location;

thread_local! {
    static CALLS: RefCell<Option<PaceCalls>> = const { RefCell::new(None) };
}

/// The call sites that some work has reached.
pub struct PaceCalls(BTreeSet<&'static Location<'static>>);

impl PaceCalls {
    /// Runs `work`, and records the calls on this thread.
    pub fn during(work: impl FnOnce()) -> PaceCalls {
        CALLS.set(Some(PaceCalls(BTreeSet::new())));
        work();
        CALLS.take().expect("recordings are not nested")
    }

    /// The number of call sites in the source file whose path ends with `file`.
    pub fn sites_in(&self, file: &str) -> usize {
        self.0.iter().filter(|site| site.file().ends_with(file)).count()
    }
}

pub(crate) fn record(site: &'static Location<'static>) {
    // It fails while the thread ends.
    let _ = CALLS.try_with(|calls| {
        if let Some(calls) = &mut *calls.borrow_mut() {
            calls.0.insert(site);
        }
    });
}
