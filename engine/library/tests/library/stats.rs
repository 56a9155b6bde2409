//! The sizes that `Store::stats` reports.

use graven::{DataStats, Retention};

use crate::setup::{new_store, small};

fn counts(stats: DataStats) -> (u64, u64, u64) {
    (stats.keys, stats.live_bytes, stats.history_bytes)
}

#[test]
fn stats_have_the_data_and_the_history_of_the_store_and_of_each_table() {
    let (dir, store) = new_store(&small().compression(false).retention(Retention::All));
    store.put("a/1", [0; 100]).unwrap();
    store.put("a/1", [0; 50]).unwrap();
    store.put("a/2/x", [0; 10]).unwrap();
    store.put("a0", [0; 8]).unwrap();
    store.put("b/1", vec![0; 3 << 20]).unwrap();
    store.delete("b/1").unwrap();
    let stats = store.stats().unwrap();
    assert_eq!(Vec::from_iter(stats.tables.keys()), ["a", "b"]);
    assert_eq!(counts(stats.tables["a"]), (2, 53 + 15, 103));
    assert_eq!(counts(stats.tables["b"]), (0, 0, 6 + (3 << 20)));
    assert_eq!(counts(stats.data), (3, 78, 109 + (3 << 20)));

    store.member().checkpoint().unwrap();
    store.compact(store.revision().unwrap()).unwrap();
    store.member().wait_for_compaction().unwrap();
    store.member().checkpoint().unwrap();
    assert_eq!(counts(store.stats().unwrap().data), (3, 78, 0));
    drop(store);

    let stats = small().read_only(true).open(&dir).unwrap().stats().unwrap();
    let length = |path: std::path::PathBuf| std::fs::metadata(path).unwrap().len();
    let log = std::fs::read_dir(base::files::wal(dir.path())).unwrap();
    assert_eq!(stats.log_bytes, log.map(|entry| length(entry.unwrap().path())).sum::<u64>());
    assert_eq!(stats.database_bytes, length(base::files::database(dir.path())));
    assert!(stats.log_bytes > 0 && stats.database_bytes - stats.free_bytes < 1 << 20, "{stats:?}");
}

/// Any read of a value would find its wrong checksum.
#[test]
fn stats_read_no_current_value() {
    use std::os::unix::fs::FileExt as _;
    let (dir, store) = new_store(&small().compression(false).retention(Retention::None));
    for byte in [b'v', b'w'] {
        store.put("t/large", vec![byte; 200_000]).unwrap();
    }
    store.put("t/large2", vec![b'x'; 200_000]).unwrap();
    store.defragment().unwrap();
    drop(store);
    let path = base::files::database(dir.path());
    let at = std::fs::read(&path).unwrap().windows(64).position(|bytes| bytes == [b'w'; 64]).unwrap();
    std::fs::File::options().write(true).open(&path).unwrap().write_all_at(b"!", at as u64 + 9).unwrap();

    let store = small().read_only(true).open(&dir).unwrap();
    assert_eq!(counts(store.stats().unwrap().tables["t"]), (2, 400_015, 0));
    assert!(store.get("t/large").is_err());
}
