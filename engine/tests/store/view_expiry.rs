//! Which views expire when they pin too much memory.

use std::sync::Arc;

use engine::{ExpiryCause, Options, Store, View};

use crate::campaign::memory_file;

/// Each view pins a third of this.
const MAX_BYTES: u64 = 3 << 20;

/// Returns views that each pin a little over 1 MiB of memory, oldest first.
fn pinning_views(store: &mut Store, count: u8) -> Vec<View> {
    let pinning_view = |number| {
        let mut write = store.begin();
        write.put(&[number], &vec![number; 1 << 20], 0).unwrap();
        write.finish().unwrap();
        store.publish();
        let view = store.reader().view();
        store.checkpoint_now().unwrap();
        view
    };
    (0..count).map(pinning_view).collect()
}

#[test]
fn views_with_priority_expire_only_for_each_other() {
    let cases: [(&[usize], [bool; 4]); 4] = [
        (&[], [true, true, false, false]),
        (&[0], [false, true, true, false]),
        (&[0, 1], [false, false, true, true]),
        (&[0, 1, 2, 3], [true, true, false, false]),
    ];
    for (prioritized, expected) in cases {
        let mut store = Store::open(Arc::new(memory_file()), Options::default()).unwrap();
        let views = pinning_views(&mut store, 4);
        // A priority that has ended counts for nothing.
        drop(views[1].prioritize());
        let _priorities = Vec::from_iter(prioritized.iter().map(|index| views[*index].prioritize()));

        store.expire_views(MAX_BYTES);
        let expected = expected.map(|is_expired| is_expired.then_some(ExpiryCause::Memory));
        assert_eq!(Vec::from_iter(views.iter().map(View::expiry_cause)), expected, "{prioritized:?}");
    }
}

#[test]
fn an_expired_view_with_priority_ends_no_other_view() {
    let mut store = Store::open(Arc::new(memory_file()), Options::default()).unwrap();
    let views = pinning_views(&mut store, 4);
    let expired = || Vec::from_iter(views.iter().map(|view| view.expiry_cause().is_some()));
    store.expire_views(MAX_BYTES);
    assert_eq!(expired(), [true, true, false, false]);

    let _priority = views[0].prioritize();
    store.expire_views(MAX_BYTES);
    assert_eq!(expired(), [true, true, false, false]);
}
