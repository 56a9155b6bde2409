//! The option `cores`.

use std::sync::{Arc, OnceLock};

use graven::{Error, Options};
use harness::test_support::{memory_dir, wait_until};

use crate::setup::{Clock, new_store};

#[test]
fn the_stores_of_one_process_have_their_own_counts() {
    let stores = [(1, 1), (6, 3), (usize::MAX, 4)].map(|(cores, expected)| {
        let threads = Arc::new(OnceLock::new());
        let seen = Arc::clone(&threads);
        let options = Clock::default().options().cores(cores).member_options(|options| {
            options.observer = Some(Arc::new(move |step| _ = seen.set(step.compression_threads)));
        });
        (new_store(&options), threads, expected)
    });
    for ((_dir, store), threads, expected) in stores {
        store.put("key", "value").unwrap();
        wait_until("a step of maintenance", || threads.get().is_some());
        assert_eq!(threads.get(), Some(&expected));
    }
}

#[test]
fn zero_cores_are_rejected() {
    let error = Options::new().cores(0).open(memory_dir().path()).unwrap_err();
    assert!(matches!(error, Error::InvalidArgument { .. }) && error.to_string().contains("cores"), "{error}");
}
