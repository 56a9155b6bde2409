//! Members without threads: each test applies entries to real stores and runs the rounds itself.

mod rejections;
mod restores;
mod writers;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use engine::{Applied, OsFile, Store, SystemBucket};
use snapshot::Compacted;
use tempfile::{TempDir, tempdir};

use crate::archive::Archive;
use crate::buffer::ChangeBuffer;
use crate::checkpointer::Checkpointer;
use crate::effects::BUCKETS;
use crate::error::Error;
use crate::key::Key;
use crate::location::Location;
use crate::point::{Target, Time};
use crate::remote::Remote;
use crate::replay::Restored;
use crate::shared::{Member, Options, Role, Shared};
use crate::shipper::Shipper;

const LONG: Duration = Duration::from_secs(86_400);

/// A backup directory, and the settings for members started later.
struct Site {
    dir: TempDir,
    key: Option<Key>,
    buffer_bytes: usize,
    checkpoint_interval: Duration,
    doubt: Duration,
}

struct Data {
    store: Store,
    dir: TempDir,
    term: u64,
}

struct Running {
    data: Data,
    role: Arc<Mutex<Role>>,
    shared: Arc<Shared>,
    shipper: Shipper,
    checkpointer: Checkpointer,
}

/// Everything that a restore must reproduce.
#[derive(Debug, PartialEq)]
struct Contents {
    revision: i64,
    compacted: i64,
    history: u32,
    buckets: [Vec<(Bytes, Bytes)>; 5],
}

impl Site {
    fn new() -> Site {
        let dir = tempdir().unwrap();
        Site { dir, key: None, buffer_bytes: 64 << 20, checkpoint_interval: LONG, doubt: LONG }
    }

    fn directory(&self) -> PathBuf {
        self.dir.path().join("backup")
    }

    fn location(&self) -> Location {
        self.directory().to_str().unwrap().parse().unwrap()
    }

    fn remote(&self) -> Remote {
        Remote::new(self.location(), self.key.clone()).unwrap()
    }

    fn start(&self, member_id: u64, mut data: Data) -> Running {
        let (location, checkpoint_interval) = (self.location(), self.checkpoint_interval);
        let options = Options { location, max_lag: LONG, checkpoint_interval, retention: LONG };
        let role = Arc::<Mutex<Role>>::default();
        let (current_role, history_file) = (Arc::clone(&role), data.dir.path().join("history"));
        let member = Member {
            cluster_id: 7,
            member_id,
            history_file,
            doubt: self.doubt,
            role: Box::new(move || *current_role.lock().unwrap()),
        };
        let shared =
            Arc::new(Shared::new(options, member, ChangeBuffer::attach(&mut data.store, self.buffer_bytes)));
        let shipper = Shipper::new(Arc::clone(&shared), self.remote());
        let checkpointer = Checkpointer::new(Arc::clone(&shared), self.remote());
        Running { data, role, shipper, checkpointer, shared }
    }

    /// Starts a single member and runs its first rounds.
    fn start_single(&self, data: Data) -> Running {
        let mut member = self.start(1, data);
        member.elected(1);
        member.rounds();
        member
    }

    fn archive(&self, history: Option<&str>) -> Archive {
        Archive::open(self.location(), self.key.clone(), history).unwrap()
    }

    fn restore(&self, history: Option<&str>, target: Target) -> Result<(Data, Restored), Error> {
        let mut data = Data::new();
        let restored = self.archive(history).plan(target)?.restore(&mut data.store, Compacted::AsSaved)?;
        assert_eq!(data.store.contents().audit().unwrap(), [""; 0]);
        Ok((data, restored))
    }

    fn contents(&self, target: Target) -> Contents {
        self.restore(None, target).unwrap().0.contents()
    }

    #[track_caller]
    fn assert_rejects(&self, target: Target, expected: &str) {
        let error = self.restore(None, target).map(drop).unwrap_err().to_string();
        assert!(error.contains(expected), "{expected:?} is not in: {error}");
    }

    /// The first and last revision of each range, and whether it is a gap.
    fn ranges(&self) -> Vec<(i64, i64, bool)> {
        let ranges = self.archive(None).ranges();
        ranges.iter().map(|one| (one.from.revision, one.to.revision, one.is_gap)).collect()
    }

    fn names(&self, with: &str) -> Vec<String> {
        let mut names =
            self.remote().list("", |name, _| name.contains(with).then(|| name.to_owned())).unwrap();
        names.sort();
        names
    }
}

/// Runs `meanwhile` with a file or directory moved away.
fn without(path: &Path, meanwhile: impl FnOnce()) {
    let aside = path.with_file_name("aside");
    std::fs::rename(path, &aside).unwrap();
    meanwhile();
    std::fs::rename(aside, path).unwrap();
}

/// A time strictly after all earlier events and before all later ones.
fn distinct_time() -> Time {
    let next = |time| std::iter::repeat_with(Time::now).find(|now| *now > time).unwrap();
    let time = next(Time::now());
    next(time);
    time
}

impl Data {
    fn new() -> Data {
        let dir = tempdir().unwrap();
        let file = Arc::new(OsFile::open(&dir.path().join("db")).unwrap());
        Data { store: Store::open(file, engine::Options::default()).unwrap(), dir, term: 0 }
    }

    fn entry<T>(&mut self, apply: impl FnOnce(&mut Store) -> T) {
        self.store.set_applied(Applied { index: self.store.applied().index + 1, term: self.term });
        apply(&mut self.store);
        self.store.publish();
        self.store.batch_ended();
    }

    fn put(&mut self, key: &str, value: &[u8], lease: i64) {
        self.entry(|store| {
            let mut write = store.begin();
            write.put(key.as_bytes(), value, lease).unwrap();
            write.finish().unwrap()
        });
    }

    /// Writes revisions with puts and deletes, mixed with lease and user changes. Equal stores get equal writes.
    fn work(&mut self, revisions: usize) {
        for _ in 0..revisions {
            let n = self.store.revision();
            self.entry(|store| {
                store.system_put(SystemBucket::Lease, &n.to_be_bytes(), b"lease").unwrap();
                let mut write = store.begin();
                write.put(&[b'k', n as u8 % 3], &[n as u8; 100], n).unwrap();
                write.delete(&[b'k', (n as u8 + 1) % 3]).unwrap();
                write.finish().unwrap();
                store.system_delete(SystemBucket::Lease, &(n - 2).to_be_bytes()).unwrap()
            });
            self.entry(|store| store.system_put(SystemBucket::AuthUsers, b"user", &n.to_be_bytes()).unwrap());
        }
    }

    /// Compacts without removing the records yet.
    fn compact(&mut self, revision: i64) {
        self.entry(|store| store.compact(revision).unwrap());
    }

    fn contents(&self) -> Contents {
        let view = self.store.reader().view();
        Contents {
            revision: view.revision(),
            compacted: view.compact_revision(),
            history: view.hash_kv(0).unwrap().hash,
            buckets: BUCKETS.map(|bucket| view.system_range(bucket).unwrap()),
        }
    }
}

impl Running {
    /// Starts the next term under this leader.
    fn elected(&mut self, leader: u64) {
        self.data.term += 1;
        *self.role.lock().unwrap() =
            Role { term: self.data.term, leads: leader == self.shared.member.member_id };
        self.data.entry(|_| ());
    }

    fn rounds(&mut self) {
        self.shipper.round().unwrap();
        if let Some(session) = self.shared.session() {
            self.checkpointer.round(&session).unwrap();
            self.shipper.round().unwrap();
        }
    }

    fn work(&mut self, revisions: usize) {
        self.data.work(revisions);
        self.rounds();
    }

    fn history(&self) -> String {
        self.shared.session().unwrap().history
    }
}
