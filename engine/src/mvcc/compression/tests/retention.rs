//! The retention by bytes in a store with compressed values.

use super::*;

#[test]
fn retention_counts_bytes_before_compression() {
    let mut fixture = Fixture::new(settings());
    for round in 0..4 {
        fixture.put_all("pod/", |number| similar(1, number));
        fixture.settle();
        let store = &mut fixture.store;
        let keep = 150 * VALUE_BYTES as u64;
        let revision = store.contents().revision_before_last_bytes(keep).unwrap().unwrap();
        assert!((145..=150).contains(&(store.revision() - revision)), "round {round}: {revision}");
        store.compact(revision).unwrap();
        assert_eq!(store.contents().revision_before_last_bytes(keep + 20_000).unwrap(), None);
    }
}

#[test]
fn retention_reads_little_of_a_large_revision() {
    let mut fixture = Fixture::new(settings());
    for keys in [3000, 1, 150, 2] {
        let mut write = fixture.store.begin();
        for number in 0..keys {
            let value = [random(number, 150), vec![b'v'; 450]].concat();
            write.put(&number.to_be_bytes(), &value, 0).unwrap();
        }
        write.finish().unwrap();
    }
    fixture.store.publish();
    fixture.settle();
    // These records stay in the open extent.
    fixture.put_all("short/", |_| vec![b'v']);
    let view = fixture.store.reader().view();
    let contents = view.contents();
    assert!(contents.has_compressed_values());

    let mut rest = view.data_bytes();
    let mut previous = None;
    let mut records = contents.records(crate::Revision::default());
    while let Some(record) = records.try_next().unwrap() {
        if record.revision.sub == 0 {
            assert_eq!(contents.revision_before_last_bytes(rest + 1).unwrap(), previous);
            previous = Some(record.revision.main - 1);
            assert_eq!(contents.revision_before_last_bytes(rest).unwrap(), previous);
        }
        rest -= record.data_bytes().unwrap();
    }

    fixture.store.expire_verifications();
    let search = || assert_eq!(contents.revision_before_last_bytes(800_000).unwrap(), Some(1));
    let pages = crate::page_counts::count_pages(search);
    assert!((1..=48).contains(&pages.values), "{pages:?}");
}
