//! Old copies of a data directory, and backups of earlier releases.

use super::*;

fn newest(site: &Site, member: &Running) -> Contents {
    site.restore(Some(&member.history()), Target::Newest).unwrap().0.contents()
}

fn add_user(data: &mut Data, name: &str) {
    data.entry(|store| store.system_put(SystemBucket::AuthUsers, name.as_bytes(), b"user").unwrap());
}

/// The original and its copy each make a change under their name. The copy does so without a backup.
#[test]
fn an_old_copy_that_has_diverged_begins_a_history() {
    let changes: [fn(&mut Data, &str); 4] = [
        // Equal numbers, and an equal last record.
        |data, name| [name, "last"].into_iter().for_each(|key| data.put(key, b"", 0)),
        // The last record is compacted.
        |data, name| {
            data.put(name, b"", 0);
            data.compact(data.store.revision());
        },
        // The copy is ahead.
        |data, name| (0..if name == "copy" { 5 } else { 1 }).for_each(|_| data.put(name, b"", 0)),
        add_user,
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let site = Site::new();
        let mut original = site.start_single(Data::new());
        original.work(1);
        let mut copy = original.data.copy();
        change(&mut original.data, "original");
        original.rounds();
        change(&mut copy, "copy");
        let copy = site.start_single(copy);
        assert_ne!(copy.history(), original.history(), "change {number}");
        for member in [original, copy] {
            assert_eq!(newest(&site, &member), member.data.contents(), "change {number}");
        }
    }
}

#[test]
fn objects_after_the_last_head_are_continued_only_by_the_member_that_has_their_changes() {
    for (is_checkpoint, is_copy) in [(false, false), (false, true), (true, false), (true, true)] {
        let site = Site { checkpoint_interval: Duration::ZERO, ..Site::new() };
        let mut original = site.start_single(Data::new());
        let (history, heads, mut copy) = (original.history(), site.names("/heads/"), original.data.copy());
        original.data.put("original", b"", 0);
        copy.put("copy", b"", 0);
        match is_checkpoint {
            true => _ = original.checkpointer.round(&original.shared.session().unwrap()).unwrap(),
            false => original.round().unwrap(),
        }
        // The member is killed before it writes the head.
        let later: Vec<String> =
            site.names("/heads/").into_iter().filter(|name| !heads.contains(name)).collect();
        site.remote().delete(&later).1.unwrap();
        std::fs::copy(copy.dir.path().join("history"), original.data.dir.path().join("history")).unwrap();
        let member = site.start_single(if is_copy { copy } else { original.data });
        assert_eq!(member.history() != history, is_copy, "checkpoint: {is_checkpoint}");
        assert_eq!(newest(&site, &member), member.data.contents());
    }
}

#[test]
fn a_restarted_follower_that_missed_the_last_head_continues_with_a_checkpoint() {
    let site = Site::new();
    let [mut first, mut second] = pair(&site);
    add_user(&mut first.data, "one");
    add_user(&mut second.data, "another");
    first.work(2);
    second.data.work(2);
    let mut second = site.start(2, second.data);
    second.elected(2);
    second.rounds();
    assert_eq!((second.history(), second.shared.health().checkpoints), (first.history(), 1));
    assert_eq!(site.contents(Target::Newest), second.data.contents());
}

/// The fixture's member at its end, or a copy of it that wrote another value.
fn member_of_fixture(site: &Site, is_diverged: bool) -> Data {
    let history = &histories(&site.remote()).unwrap()[0];
    let head = HeadReader::default().read(&site.remote(), history, 0).unwrap();
    let target = if is_diverged { Target::Revision(4) } else { Target::Newest };
    let (mut data, _) = site.restore(None, target).unwrap();
    if is_diverged {
        data.put("diverged", b"", 0);
    }
    std::fs::write(data.dir.path().join("history"), format!("{history}\n")).unwrap();
    data.term = head.end.term;
    data.store.set_applied(Applied { index: head.end.index - 1, term: data.term });
    data.entry(|_| ());
    data
}

#[test]
fn a_backup_of_format_1_is_continued_by_its_member_only() {
    for is_diverged in [false, true] {
        let site = Site {
            key: Key::parse(&[b'a'; 64]),
            doubt: Duration::ZERO,
            retention: 3650 * LONG,
            ..Site::new()
        };
        let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/format-1");
        let policy = RetryPolicy::new(Machine::new(), Duration::ZERO, |_| {});
        let remote = Remote::new(fixture.to_str().unwrap().parse().unwrap(), None, policy).unwrap();
        for name in remote.list("", None).unwrap().into_iter().map(|object| object.name) {
            let path = site.directory().join(&name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::copy(fixture.join(name), path).unwrap();
        }
        let (history, early) = (histories(&remote).unwrap().remove(0), site.contents(Target::Revision(3)));
        let single_head = std::fs::read(site.directory().join(&history).join("head")).unwrap();
        let site = Site { cluster_id: site.archive(None).cluster_id(&history).unwrap(), ..site };
        let mut member = site.start_single(member_of_fixture(&site, is_diverged));
        member.work(2);
        let (time, contents) = (distinct_time(), member.data.contents());
        member.work(1);
        assert_eq!(member.history() != history, is_diverged);
        assert_eq!(newest(&site, &member), member.data.contents());
        assert_eq!(site.contents(Target::Time(time)), contents);
        assert_eq!(site.restore(Some(&history), Target::Revision(3)).unwrap().0.contents(), early);
        assert_eq!(std::fs::read(site.directory().join(&history).join("head")).unwrap(), single_head);
    }
}
