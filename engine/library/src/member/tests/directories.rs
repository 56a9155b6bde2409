//! What `open` creates, accepts and rejects.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{AlarmRequest, AlarmType};
use api::graven::MemberRecord;
use base::files;
use entries::MembershipKind::{self, AddLearner, AddVoter, Remove, Update};
use entries::{EntryKind, Identity};
use state::cluster::Membership;
use state::kv::Operation;

use super::*;

fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(contents(&path));
        }
        found.insert(path.clone(), fs::read(path).unwrap_or_default());
    }
    found
}

/// Returns the error, and checks that nothing below `root` has changed.
#[track_caller]
fn rejected(root: &Path, options: Settings) -> Error {
    let before = contents(root);
    let error = try_open(root, options).err().unwrap();
    let after = contents(root);
    assert!(after == before, "{error}: {:?} became {:?}", before.keys(), after.keys());
    error
}

#[track_caller]
fn assert_unusable(error: Error, file: &str, text: &str) {
    assert!(
        matches!(&error, Error::Unusable { path, reason } if path.ends_with(file) && reason.contains(text)),
        "{error:?}"
    );
}

fn create(dir: &Path, file: &str, text: &str) {
    fs::create_dir_all(dir.join(file).parent().unwrap()).unwrap();
    fs::write(dir.join(file), text).unwrap();
}

fn peer(kind: MembershipKind, id: u64) -> MemberRecord {
    let peer_urls = vec![format!("http://peer-{id}")];
    MemberRecord { id, peer_urls, is_learner: kind == AddLearner, ..MemberRecord::default() }
}

/// Adds a member to the database of a stopped member, as a server's checkpoint does.
fn store_member(dir: &Path, kind: MembershipKind, id: u64) {
    let file = Arc::new(engine::OsFile::open(&files::database(dir)).unwrap());
    let mut store = engine::Store::open(file, engine::Options::default()).unwrap();
    let record = peer(kind, id).encode_to_vec();
    store.system_put(engine::SystemBucket::Members, &id.to_be_bytes(), &record).unwrap();
    store.publish();
    store.checkpoint_now().unwrap();
}

/// Appends a change to the log of a stopped member, without its commit index, as a server does.
fn log_change(dir: &Path, kind: MembershipKind, id: u64) {
    use prost::encoding::{bytes, uint64};
    // etcd's `ConfChange`.
    let number = [AddVoter, Remove, Update, AddLearner].iter().position(|known| *known == kind).unwrap();
    let mut data = Vec::new();
    for (field, value) in [(1, id), (2, number as u64), (3, id)] {
        uint64::encode(field, &value, &mut data);
    }
    bytes::encode(4, &state::snapshot::encode_member(&peer(kind, id)), &mut data);
    let options = wal::Options {
        segment_bytes: wal::SMALL_SEGMENT_BYTES,
        upkeep: wal::Maintenance::Inline,
        ..options().wal
    };
    let (mut log, _) = wal::Wal::open(&files::wal(dir), Arc::new(wal::OsIo::new()), options).unwrap();
    let index = log.last_index() + 1;
    let term = log.hard_state().unwrap().term;
    let entries = [wal::Entry { index, term, kind: EntryKind::Membership as u8, data: data.into() }];
    log.append(&wal::Batch { entries: &entries, hard_state: None }).unwrap();
    log.close().unwrap();
}

#[test]
fn a_new_directory_has_the_default_member_of_the_server() {
    let dir = tempfile::tempdir().unwrap();
    let member = open(&dir.path().join("new"));
    // The ids that etcd has with default flags.
    assert_eq!(
        identity(&dir.path().join("new")),
        Identity { cluster_id: 0xcdf818194e3a8c32, member_id: 0x8e9e05c52164694d }
    );
    let [own] = &Membership::load(member.reader().view().contents()).unwrap().members[..] else {
        panic!("one member")
    };
    assert_eq!(
        (own.name.as_str(), &own.peer_urls[..]),
        ("default", &["http://localhost:2380".to_owned()][..])
    );
    assert_eq!(
        fs::read_to_string(dir.path().join("new/member/GRAVEN")).unwrap(),
        "graven data directory\nformat 6\n"
    );
}

#[test]
fn a_directory_is_locked_until_the_member_is_closed() {
    let dir = tempfile::tempdir().unwrap();
    let member = open(dir.path());
    put(&member, "key", b"value").unwrap();
    assert!(matches!(try_open(dir.path(), options()), Err(Error::Locked { path, .. }) if path == dir.path()));
    member.close().unwrap();
    let member = open(dir.path());
    assert_eq!(
        (get(&member, "key").unwrap(), member.replayed_entries),
        (b"value".into(), 0),
        "it was checkpointed"
    );
}

#[test]
fn a_killed_member_replays_its_log() {
    let dir = tempfile::tempdir().unwrap();
    // Without a checkpoint, the whole log is verified before it is applied.
    for (round, has_checkpoint) in [false, true].into_iter().enumerate() {
        let member = open(dir.path());
        if has_checkpoint {
            member.checkpoint().unwrap();
        }
        (0..20).for_each(|number| _ = put(&member, "key", &[round as u8, number]).unwrap());
        kill(member);
        let member = open(dir.path());
        assert_eq!(get(&member, "key").unwrap(), [round as u8, 19]);
        kill(member);
    }
}

#[test]
fn a_member_with_peers_is_rejected_wherever_they_are_stored() {
    let peers_file = |dir: &Path| create(dir, "member/peers", "");
    for (kind, other) in [(AddLearner, "learner 7"), (AddVoter, "7")] {
        for place in ["database", "log", "log and peers file", "log before the first checkpoint"] {
            let dir = tempfile::tempdir().unwrap();
            let mut frozen = options();
            // No checkpoint becomes due.
            drop(manual_clock(&mut frozen));
            let member = try_open(dir.path(), frozen).unwrap();
            if place != "log before the first checkpoint" {
                member.checkpoint().unwrap();
            }
            kill(member);
            match place {
                "database" => store_member(dir.path(), kind, 7),
                _ => log_change(dir.path(), kind, 7),
            }
            let error = match place {
                // Only opening the log finds the change, and that may preallocate a segment.
                "log" => try_open(dir.path(), options()).err().unwrap(),
                "log and peers file" => (peers_file(dir.path()), rejected(dir.path(), options())).1,
                _ => rejected(dir.path(), options()),
            };
            let Error::InCluster { mut members, .. } = error else { panic!("{place}: {error}") };
            members.retain(|member| member != "default=8e9e05c52164694d");
            assert_eq!(members, [other], "{place}");
        }
    }
}

#[test]
fn a_removal_that_is_only_in_the_log_makes_a_sole_member() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    store_member(dir.path(), AddLearner, 7);
    log_change(dir.path(), Remove, 7);
    create(dir.path(), "member/peers", "");
    put(&open(dir.path()), "key", b"value").unwrap();
}

#[test]
fn a_removal_that_needs_the_removed_voter_does_not_count() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    store_member(dir.path(), AddVoter, 7);
    log_change(dir.path(), Remove, 7);
    assert!(
        matches!(rejected(dir.path(), options()), Error::InCluster { members, .. } if members.len() == 2)
    );
}

#[test]
fn a_joiner_is_rejected_with_the_names_of_its_peers() {
    let dir = tempfile::tempdir().unwrap();
    create(dir.path(), "member/GRAVEN", &files::new_marker());
    fs::create_dir(dir.path().join("member/wal")).unwrap();
    let members = r#"[{"id":10,"peerURLs":["http://a"],"name":"a"},{"id":11,"peerURLs":["http://b"]}]"#;
    let text = format!(r#"{{"cluster_id":1,"member_id":11,"standing":"joiner","members":{members}}}"#);
    create(dir.path(), "member/first-peers", &text);
    assert!(
        matches!(rejected(dir.path(), options()), Error::InCluster { members, .. } if members == ["a=a", "b"])
    );
}

#[test]
fn unfinished_and_foreign_directories_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    create(dir.path(), "member/snap/db", "");
    assert_unusable(rejected(dir.path(), options()), "member/snap/db", "belongs to etcd");

    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    for (file, named, text) in [
        ("member/converting", "member/converting", "conversion"),
        ("member/repair", "member/repair", "self-repair"),
        ("member/wal/recovering", "member/wal/recovering", "self-repair"),
        ("member/wal/wiped", "member/wal", "lost its data"),
        ("member/UNFINISHED", "", "restore or import"),
    ] {
        create(dir.path(), file, "");
        assert_unusable(rejected(dir.path(), options()), named, text);
        fs::remove_file(dir.path().join(file)).unwrap();
    }
    create(dir.path(), "member/GRAVEN", "graven data directory\nformat 9\n");
    assert_unusable(rejected(dir.path(), options()), "member/GRAVEN", "has format 9");
}

#[test]
fn a_separate_log_must_be_named() {
    let dir = tempfile::tempdir().unwrap();
    let with_log = |name: &str| Settings { wal_dir: Some(dir.path().join(name)), ..options() };
    put(&try_open(dir.path(), with_log("log")).unwrap(), "key", b"value").unwrap();
    assert_unusable(rejected(dir.path(), options()), "member/db", "member/wal holds no log");
    fs::create_dir(dir.path().join("empty")).unwrap();
    assert_unusable(rejected(dir.path(), with_log("empty")), "member/db", "empty holds no log");
    assert!(get(&try_open(dir.path(), with_log("log")).unwrap(), "key").is_some());
}

#[test]
fn corruption_is_reported_with_its_file() {
    for (file, offsets) in [("member/wal/0000000000000001.wal", &[5000][..]), ("member/db", &[100, 4196])] {
        let dir = tempfile::tempdir().unwrap();
        let member = open(dir.path());
        (0..20).for_each(|_| _ = put(&member, "key", &incompressible(1000)).unwrap());
        drop(member);
        let opened = fs::File::options().write(true).open(dir.path().join(file)).unwrap();
        offsets.iter().for_each(|offset| opened.write_all_at(b"corrupt", *offset).unwrap());
        let error = rejected(dir.path(), options());
        assert!(matches!(&error, Error::Corrupt { path, .. } if path.ends_with(file)), "{error}");
    }
}

#[test]
fn invalid_options_create_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let changes: [fn(&mut Settings); 2] =
        [|options| options.wal.segment_bytes += 1, |options| options.tick = Duration::ZERO];
    for change in changes {
        let mut options = options();
        change(&mut options);
        assert!(matches!(rejected(dir.path(), options), Error::InvalidArgument { .. }));
    }
}

#[test]
fn the_quota_alarm_of_a_server_is_disarmed_and_its_corruption_alarm_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let raise = |member: &Member, alarm: AlarmType| {
        let request =
            AlarmRequest { action: AlarmAction::Activate as i32, member_id: 7, alarm: alarm as i32 };
        member.proposals.propose(Request::encoded(Operation::Alarm, &request.encode_to_vec())).unwrap();
    };
    let member = open(dir.path());
    raise(&member, AlarmType::Nospace);
    assert!(matches!(put(&member, "key", b""), Err(Error::NoSpace { .. })));
    drop(member);
    let member = open(dir.path());
    put(&member, "key", b"").unwrap();
    raise(&member, AlarmType::Corrupt);
    drop(member);
    let error = try_open(dir.path(), options()).err().unwrap();
    assert!(matches!(error, Error::Corrupt { .. }) && error.to_string().contains("alarm CORRUPT"), "{error}");
}
