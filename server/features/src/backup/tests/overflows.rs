//! Changes that exceed the buffer.

use super::*;

const BUFFER_BYTES: usize = 8 << 10;

fn site() -> Site {
    Site { buffer_bytes: BUFFER_BYTES, ..Site::new() }
}

/// The state before `flood` is restored by its revision, and by the last moment before it.
fn assert_restores_moment_before(site: &Site, member: &mut Running, flood: impl FnOnce(&mut Running)) {
    advance(SECOND);
    let (time, before) = (distinct_time(), member.data.contents());
    flood(member);
    assert!(member.shared.health().buffered_bytes <= BUFFER_BYTES);
    member.rounds();
    assert_eq!(site.contents(Target::Revision(before.revision)), before);
    assert_eq!(site.contents(Target::Time(time)), before);
    assert_eq!(site.contents(Target::Newest), member.data.contents());
}

#[test]
fn the_moment_before_a_mass_deletion_is_restored() {
    // The deletion takes three quarters of the buffer, or twice the buffer.
    for (keys, unsent_revisions) in [(6, 8), (16, 8), (16, 0)] {
        let (site, mut data) = (site(), Data::new());
        data.fill(keys);
        let mut member = site.start_single(data);
        member.data.work(unsent_revisions);
        assert_restores_moment_before(&site, &mut member, |member| {
            without(&site.directory(), || {
                member.round().unwrap_err();
                member.data.entry(|store| delete_filled(store, keys));
                member.data.work(50);
            });
        });
        assert_eq!(member.shared.health().gaps, 1);
    }
}

#[test]
fn an_entry_in_the_same_batch_as_a_mass_deletion_is_kept() {
    let (site, mut data) = (site(), Data::new());
    data.fill(16);
    let mut member = site.start_single(data);
    let store = &mut member.data.store;
    store.set_applied(Applied { index: store.applied().index + 1, term: 1 });
    let mut write = store.begin();
    write.put(b"order", b"paid", 0).unwrap();
    write.finish().unwrap();
    store.publish();
    let before = member.data.contents();
    member.data.entry(|store| delete_filled(store, 16));
    member.rounds();
    assert_eq!(site.contents(Target::Revision(before.revision)), before);
}

#[test]
fn the_moment_before_a_burst_is_restored() {
    let site = site();
    let mut member = site.start_single(Data::new());
    member.data.work(2);
    assert_restores_moment_before(&site, &mut member, |member| member.data.work(200));
}

#[test]
fn the_next_leader_stores_the_moment_before_a_mass_deletion() {
    let site = site();
    let [mut first, mut second] = pair(&site);
    for _ in 0..4 {
        for member in [&mut first, &mut second] {
            member.data.fill(4);
            member.rounds();
        }
    }
    second.data.work(2);
    assert_restores_moment_before(&site, &mut second, |member| {
        member.data.entry(|store| delete_filled(store, 16));
        member.elected(2);
    });
}

#[test]
fn a_replayed_mass_deletion_does_not_extend_the_state_before_it() {
    for keys in [8, 16] {
        let (site, mut data) = (site(), Data::new());
        data.fill(keys);
        let killed = site.start_single(data).data;
        let before = killed.contents();
        advance(10 * SECOND);
        let while_down = distinct_time();
        advance(10 * SECOND);
        let mut member = site.start_replaying(&site.machine, 1, killed, |data| {
            data.entry(|store| delete_filled(store, keys));
        });
        member.elected(1);
        member.rounds();
        assert_eq!(site.contents(Target::Revision(before.revision)), before);
        site.assert_rejects(Target::Time(while_down), "gap");
    }
}
