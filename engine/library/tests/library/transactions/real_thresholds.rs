//! Transactions that cross the real thresholds, with default options. They need 12 GB of disk.

mod long {
    use base::thresholds::Draw;
    use graven::{KeyRange, Store};

    const VALUE_BYTES: usize = 8 << 10;
    /// They have 3 GB.
    const KEYS: u64 = 370_000;
    const DELETED: std::ops::Range<u64> = 200_000..201_000;

    fn key(number: u64) -> String {
        format!("row/{number:09}")
    }

    fn value(number: u64) -> Vec<u8> {
        number.to_be_bytes().repeat(VALUE_BYTES / 8)
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_transaction_of_3_gb_reads_deletes_and_commits_whole() {
        let dir = tempfile::tempdir().unwrap();
        let draw = Draw::real();
        draw.run(|| {
            let store = Store::open(&dir).unwrap();
            let mut txn = store.begin_exclusive().unwrap();
            // The read ends a direct load. The other half goes to sorted files.
            for half in [0..KEYS / 2, KEYS / 2..KEYS] {
                half.clone().for_each(|number| txn.put(key(number), value(number)).unwrap());
                for number in half.step_by(9973) {
                    assert_eq!(txn.get(key(number)), Ok(Some(value(number))), "key {number}");
                }
            }
            txn.delete(key(0)).unwrap();
            txn.delete_range(key(DELETED.start)..key(DELETED.end)).unwrap();
            txn.commit().unwrap();
            store.close().unwrap();
        });
        for name in ["graven::ASCENDING_PART_BYTES", "graven::FILE_WRITE_BYTES"] {
            let row = graven::THRESHOLDS.iter().find(|row| row.name == name).unwrap();
            assert!(draw.uses(*row) > 0, "{name}");
        }

        let store = Store::open(&dir).unwrap();
        let mut expected = (1..KEYS).filter(|number| !DELETED.contains(number));
        assert_eq!(store.view().unwrap().count(..), Ok(expected.clone().count() as u64));
        for entry in store.range(KeyRange::prefix("row/")).unwrap() {
            let (entry, number) = (entry.unwrap(), expected.next().unwrap());
            assert!(entry.key == key(number).as_bytes() && entry.value == value(number), "key {number}");
        }
        assert_eq!(expected.next(), None);
    }
}
