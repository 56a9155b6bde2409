//! Watchers as futures, with timeouts, idle and slow. The model test covers which events they get.

use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, Condvar, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::{Duration, Instant};

use graven::{Batch, Error, Event, KeyRange, Store, Watcher};
use harness::test_support::TIMEOUT;

use crate::setup::{new_store, small, text};

/// The smallest executor: one task, which counts how often it was woken.
#[derive(Default)]
struct Task {
    wakes: Mutex<usize>,
    woken: Condvar,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        *self.wakes.lock().unwrap() += 1;
        self.woken.notify_all();
    }
}

impl Task {
    /// Polls a new future once, and drops it.
    fn poll(self: &Arc<Self>, watcher: &mut Watcher) -> Poll<graven::Result<Vec<Event>>> {
        pin!(watcher.recv_async()).poll(&mut Context::from_waker(&Waker::from(Arc::clone(self))))
    }

    fn wakes(&self) -> usize {
        *self.wakes.lock().unwrap()
    }

    /// Polls again only after a wake, so a lost wake is a timeout.
    fn block_on<T>(future: impl Future<Output = T> + Send) -> T {
        let task = Arc::new(Task::default());
        let mut future = pin!(future);
        let waker = Waker::from(Arc::clone(&task));
        loop {
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return output;
            }
            let waited =
                task.woken.wait_timeout_while(task.wakes.lock().unwrap(), TIMEOUT, |wakes| *wakes == 0);
            assert_ne!(std::mem::take(&mut *waited.unwrap().0), 0, "the task was not woken");
        }
    }
}

fn put_many(store: &Store, prefix: &str, count: usize) -> i64 {
    let mut batch = Batch::new();
    for key in 0..count {
        batch.put(format!("{prefix}{key:05}"), "");
    }
    store.write(&batch).unwrap()
}

fn keys(events: &[Event]) -> Vec<String> {
    events.iter().map(|event| text(event.key())).collect()
}

#[test]
fn a_task_receives_every_event_and_then_the_end() {
    let (_dir, store) = new_store(&small());
    let mut watcher = store.watch(..).unwrap();
    let writer = thread::spawn(move || (0..500).for_each(|_| _ = store.put("k", "").unwrap()));
    Task::block_on(async {
        for revision in 2..502 {
            assert_eq!(watcher.recv_async().await.unwrap()[0].revision(), revision);
        }
        assert_eq!(watcher.recv_async().await, Err(Error::Closed));
    });
    writer.join().unwrap();
}

#[test]
fn a_canceled_future_loses_nothing_and_only_the_last_waker_is_woken() {
    let (_dir, store) = new_store(&small());
    let mut watcher = store.watch(..).unwrap();
    let first = Arc::new(Task::default());
    let second = Arc::new(Task::default());
    assert!(first.poll(&mut watcher).is_pending() && second.poll(&mut watcher).is_pending());
    store.put("a", "").unwrap();
    store.put("b", "").unwrap();
    assert_eq!((first.wakes(), second.wakes()), (0, 1));
    drop(watcher.recv_async());
    assert_eq!(
        first.poll(&mut watcher).map(|events| keys(&events.unwrap())),
        Poll::Ready(vec!["a".to_owned()])
    );
    assert_eq!(keys(&watcher.recv().unwrap()), ["b"]);

    assert!(first.poll(&mut watcher).is_pending());
    drop(watcher);
    assert_eq!(Arc::strong_count(&first), 1, "the waker of a dropped watcher is kept");
}

#[test]
fn a_future_yields_between_slices_of_a_long_history() {
    let (_dir, store) = new_store(&small());
    (0..4).for_each(|_| _ = put_many(&store, "other/", 5000));
    store.put("mine", "").unwrap();
    let mut watcher = store.watch_after(KeyRange::key("mine"), 1).unwrap();
    let task = Arc::new(Task::default());
    assert!(task.poll(&mut watcher).is_pending());
    assert_eq!(task.wakes(), 1);
    assert_eq!(keys(&Task::block_on(watcher.recv_async()).unwrap()), ["mine"]);
}

#[test]
fn a_write_wakes_only_the_watchers_of_its_key() {
    let (_dir, store) = new_store(&small());
    let range = |number: usize| match number % 2 {
        0 => KeyRange::prefix(format!("{number}/")),
        _ => KeyRange::key(format!("{number}/key")),
    };
    let mut watchers: Vec<_> =
        (0..10_000).map(|n| (store.watch(range(n)).unwrap(), Arc::<Task>::default())).collect();
    assert!(watchers.iter_mut().all(|(watcher, task)| task.poll(watcher).is_pending()));
    put_many(&store, "other/", 5000);
    store.write(Batch::new().put("70/key", "").put("71/key", "").put("73/key2", "")).unwrap();
    let woken: Vec<_> = (0..watchers.len()).filter(|number| watchers[*number].1.wakes() > 0).collect();
    assert_eq!(woken, [70, 71]);
}

#[test]
fn a_timeout_returns_nothing_and_the_watch_continues() {
    let (_dir, store) = new_store(&small());
    let mut watcher = store.watch(KeyRange::key("k")).unwrap();
    let start = Instant::now();
    let timeout = Duration::from_millis(20);
    assert_eq!(watcher.recv_timeout(timeout), Ok(None));
    assert!(start.elapsed() >= timeout);
    for timeout in [Duration::ZERO, Duration::MAX] {
        store.put("k", "").unwrap();
        assert_eq!(keys(&watcher.recv_timeout(timeout).unwrap().unwrap()), ["k"]);
    }
}

#[test]
fn an_idle_watcher_survives_the_compaction_of_other_changes() {
    let (_dir, store) = new_store(&small());
    let listed = store.put("quiet/key", "old").unwrap();
    store.put("busy/key", "").unwrap();
    let quiet = KeyRange::prefix("quiet/");
    let watchers = [store.watch(&quiet), store.watch_after(&quiet, listed)];
    for _ in 0..3 {
        store.compact(put_many(&store, "busy/", 3000)).unwrap();
    }
    let revision = store.put("quiet/key", "new").unwrap();
    for watcher in watchers {
        let mut watcher = watcher.unwrap().with_previous();
        assert_eq!(watcher.revision(), revision - 1);
        assert_eq!(watcher.recv().unwrap()[0].previous().unwrap().value, b"old");
    }
}

#[test]
fn a_slow_watcher_continues_from_the_history_also_after_the_store_is_closed() {
    let (_dir, store) = new_store(&small());
    let watcher = store.watch(KeyRange::prefix("k")).unwrap();
    let sizes = [1, 1000, 100, 5000, 1, 1, 2000, 1];
    for size in sizes {
        put_many(&store, "k", size);
        put_many(&store, "other", 2000);
    }
    drop(store);
    assert_eq!(watcher.map(|events| events.unwrap().len()).collect::<Vec<_>>(), sizes);
}

/// The events that survive a compaction are those that the watcher had in memory.
#[test]
fn a_slow_watcher_has_a_bounded_queue_and_fails_when_the_rest_is_compacted() {
    for (keys_per_write, value_bytes, queued_writes) in [(100, 0, 10), (1, 100_000, 2)] {
        let (_dir, store) = new_store(&small());
        let mut watcher = store.watch(..).unwrap();
        let mut batch = Batch::new();
        (0..keys_per_write).for_each(|key| _ = batch.put([key], vec![0; value_bytes]));
        (0..20).for_each(|_| _ = store.write(&batch).unwrap());
        store.compact(21).unwrap();
        for _ in 0..queued_writes {
            assert_eq!(watcher.recv().unwrap().len(), usize::from(keys_per_write));
        }
        assert!(matches!(watcher.next(), Some(Err(Error::Compacted { oldest: 21, .. }))));
        assert!(watcher.next().is_none());
        assert!(matches!(watcher.try_recv(), Err(Error::Compacted { .. })));
        assert_eq!(watcher.revision(), 1 + queued_writes);
    }
}

#[test]
fn a_compacted_previous_value_is_an_error_and_not_a_missing_one() {
    let (_dir, store) = new_store(&small());
    store.put("k", "old").unwrap();
    let mut plain = store.watch(..).unwrap();
    let mut with_previous = store.watch(..).unwrap().with_previous();
    store.compact(store.put("k", "new").unwrap()).unwrap();
    assert_eq!(plain.recv().unwrap()[0].value(), Some(&b"new"[..]));
    assert!(matches!(with_previous.recv(), Err(Error::Compacted { oldest: 3, .. })));
}
