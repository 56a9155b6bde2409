//! The sizes that `Store::stats` reports.

use graven::{Batch, DataStats, Retention};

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
    for byte in *b"vw" {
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

/// The sums of the runs suffice, so a wrong checksum in the middle of a table is not found.
#[test]
fn stats_do_not_read_the_base() {
    use std::os::unix::fs::FileExt as _;
    let (dir, store) = new_store(&small().compression(false).retention(Retention::None));
    let mut batch = Batch::new();
    for number in 0..3000 {
        let byte = if number % 1000 == 500 { b'w' } else { b'v' };
        batch.put(format!("{}/{number:04}", ["a", "b", "c"][number / 1000]), [byte; 500]);
    }
    store.write(&batch).unwrap();
    store.put("last", "").unwrap();
    store.defragment().unwrap();
    drop(store);
    let path = base::files::database(dir.path());
    let file = std::fs::File::options().write(true).open(&path).unwrap();
    for (at, bytes) in std::fs::read(&path).unwrap().chunks(64).enumerate() {
        if bytes == [b'w'; 64] {
            file.write_all_at(b"!", at as u64 * 64).unwrap();
        }
    }

    let store = small().read_only(true).open(&dir).unwrap();
    let stats = store.stats().unwrap();
    assert_eq!(["a", "b", "c"].map(|name| counts(stats.tables[name])), [(1000, 506_000, 0); 3]);
    assert_eq!((counts(stats.data), stats.unswept_bytes), ((3001, 3 * 506_000 + 4, 0), 0));
    assert!(store.get("b/1500").is_err());
}

#[test]
fn stats_find_the_tables_among_many_other_keys() {
    let (_dir, store) = new_store(&small().compression(false));
    let mut batch = Batch::new();
    (0..20_000).for_each(|number| _ = batch.put(format!("user{number:05}"), ""));
    store.write(batch.put("a/1", "").put("users/1", "").put("z/1", "")).unwrap();
    store.table(graven::TableDefinition::<u64, u64>::new("user19999x")).unwrap().put(1, 1).unwrap();
    let stats = store.stats().unwrap();
    assert_eq!(Vec::from_iter(stats.tables.keys()), ["a", "user19999x", "users", "z"]);
    assert_eq!(stats.data.keys, 20_004);
}

#[test]
fn stats_list_a_limited_number_of_keyspaces_and_all_tables() {
    let (_dir, store) = new_store(&small().compression(false));
    let mut batch = Batch::new();
    (0..17_000).for_each(|number| _ = batch.put(format!("{number:05}/profile"), ""));
    store.write(&batch).unwrap();
    store.table(graven::TableDefinition::<u64, u64>::new("users")).unwrap().put(1, 1).unwrap();
    let stats = store.stats().unwrap();
    assert_eq!((stats.tables.len(), stats.tables["users"].keys, stats.data.keys), (16_385, 1, 17_001));
}
