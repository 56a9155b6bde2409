//! For tests: counts the work of a thread without a clock. Outside of tests its functions do nothing.

#[cfg(any(test, feature = "testing"))]
pub use counting::{Work, count_work};

/// Call it for each visit of a page.
#[inline(always)]
pub(crate) fn on_page() {
    #[cfg(any(test, feature = "testing"))]
    counting::add(|work| work.pages += 1);
}

/// Call it for each head, record or entry of the base that a read visits.
#[inline(always)]
pub(crate) fn on_entry() {
    #[cfg(any(test, feature = "testing"))]
    counting::add(|work| work.entries += 1);
}

/// Runs work that later reads profit from, and counts it apart.
#[inline(always)]
pub(crate) fn for_later_reads<T>(build: impl FnOnce() -> T) -> T {
    #[cfg(any(test, feature = "testing"))]
    let _building = counting::Building::begin();
    build()
}

#[cfg(any(test, feature = "testing"))]
mod counting {
    use std::cell::Cell;

    thread_local! {
        static WORK: Cell<Work> = const { Cell::new(Work { pages: 0, entries: 0, for_tables: 0 }) };
    }

    /// The result of [`count_work`].
    #[derive(Clone, Copy, Debug, Default)]
    pub struct Work {
        /// The visits of pages of the trees and the runs.
        pub pages: u64,
        /// The visits of heads, records and entries of the base, without the search within a page.
        pub entries: u64,
        /// The same two for building tables in memory. The other fields do not include them.
        pub for_tables: u64,
    }

    /// The work of this thread during `action`, which must not call this function.
    pub fn count_work<T>(action: impl FnOnce() -> T) -> (T, Work) {
        WORK.take();
        (action(), WORK.get())
    }

    #[inline]
    pub(super) fn add(change: impl FnOnce(&mut Work)) {
        let mut work = WORK.get();
        change(&mut work);
        WORK.set(work);
    }

    /// It has the work from before.
    pub(super) struct Building(Work);

    impl Building {
        pub(super) fn begin() -> Building {
            Building(WORK.take())
        }
    }

    impl Drop for Building {
        fn drop(&mut self) {
            let Work { pages, entries, for_tables } = WORK.get();
            WORK.set(Work { for_tables: self.0.for_tables + pages + entries + for_tables, ..self.0 });
        }
    }
}
