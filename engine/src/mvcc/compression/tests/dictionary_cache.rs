//! The cache of the dictionaries' locations saves searches, and never returns wrong bytes.

use super::*;
use crate::btree::SpanRef;
use crate::mvcc::compression::dictionary_cache::CACHED_DICTIONARIES;
use crate::{Contents, count_pages};

/// A key with a compressed value, which `fill_cache` does not read.
const UNREAD_KEY: &str = "pod/105";

/// Has these dictionaries besides the one of its values.
fn fixture_with(dictionaries: &[(u64, Vec<u8>)]) -> Fixture {
    let mut fixture = Fixture::new(settings());
    fixture.put_all("pod/", |number| similar(1, number));
    fixture.settle();
    assert!(fixture.is_compressed(UNREAD_KEY));
    for (id, content) in dictionaries {
        fixture.store.working.put_dictionary(*id, content).unwrap();
    }
    fixture.store.publish();
    fixture
}

/// Reads enough values for the cache to be allocated.
fn fill_cache(contents: Contents<'_>) {
    for number in 0..50 {
        let found = contents.get_key_value(format!("pod/{number:03}").as_bytes(), 0).unwrap();
        assert_eq!(found.unwrap().value, similar(1, number));
    }
}

fn dictionary(contents: Contents<'_>, id: u64) -> Option<&[u8]> {
    LastDictionary::default().get(&contents, id).unwrap()
}

#[test]
fn a_view_that_has_read_many_values_does_not_search_for_their_dictionary() {
    let fixture = fixture_with(&[]);
    let view = fixture.store.reader().view();
    let id = view.contents().newest_dictionary().unwrap();
    let pages = || {
        fixture.store.expire_verifications();
        count_pages(|| assert!(dictionary(view.contents(), id).is_some())).index
    };
    view.contents().get_key_value(UNREAD_KEY.as_bytes(), 0).unwrap();
    assert_eq!(pages(), 1);
    fill_cache(view.contents());
    assert_eq!(pages(), 0);
}

#[test]
fn colliding_short_and_missing_dictionaries_are_told_apart() {
    let colliding = 10 + CACHED_DICTIONARIES as u64;
    let dictionaries = [(10, random(1, 9000)), (colliding, random(2, 9000)), (11, random(3, 20))];
    let fixture = fixture_with(&dictionaries);
    let view = fixture.store.reader().view();
    fill_cache(view.contents());
    for (id, content) in dictionaries.iter().chain(&dictionaries) {
        assert_eq!(dictionary(view.contents(), *id), Some(&content[..]));
        assert_eq!(dictionary(view.contents(), 12), None);
    }
}

#[test]
fn the_writer_sees_a_dictionary_grow_and_an_older_view_does_not() {
    let [old, new] = [9000, 20_000].map(|bytes| random(1, bytes));
    let mut fixture = fixture_with(&[(10, old.clone())]);
    let view = fixture.store.reader().view();
    for contents in [view.contents(), fixture.store.contents()] {
        fill_cache(contents);
        assert_eq!(dictionary(contents, 10), Some(&old[..]));
    }
    fixture.store.working.put_dictionary(10, &new).unwrap();
    assert_eq!(dictionary(fixture.store.contents(), 10), Some(&new[..]));
    assert_eq!(dictionary(view.contents(), 10), Some(&old[..]));
}

#[test]
fn a_cached_location_stays_valid_after_a_defragmentation() {
    let mut fixture = fixture_with(&[]);
    let view = fixture.store.reader().view();
    let id = view.contents().newest_dictionary().unwrap();
    let expected = fixture.dictionaries().pop().unwrap();
    fill_cache(view.contents());

    fixture.put_all("pod/", |number| similar(2, number));
    fixture.store.compact(fixture.store.revision()).unwrap();
    fixture.schedules.defragmenter.request(Goal::Erase);
    fixture.settle();
    assert!(!fixture.dictionaries().contains(&expected));
    assert_eq!(dictionary(view.contents(), id), Some(&expected[..]));
    let found = view.contents().get_key_value(UNREAD_KEY.as_bytes(), 0).unwrap();
    assert_eq!(found.unwrap().value, similar(1, 105));
}

#[test]
fn corruption_at_a_cached_location_is_reported() {
    let fixture = fixture_with(&[]);
    let view = fixture.store.reader().view();
    let contents = view.contents();
    fill_cache(contents);
    let span = contents.dictionary_span(contents.newest_dictionary().unwrap()).unwrap();
    let Some(SpanRef::File(span)) = span else { panic!("the dictionary is not in the file") };
    fixture.file.write_at(span.first.offset() + 100, &vec![0; span.len as usize - 100]).unwrap();

    let error = contents.get_key_value(UNREAD_KEY.as_bytes(), 0).map(drop).unwrap_err();
    assert!(matches!(error, Error::Damaged { page, .. } if page == u64::from(span.first.0)), "{error}");
}
