//! Members without threads and in simulated time: each test applies entries to real stores and runs the rounds itself.

mod access;
mod bucket;
mod changes;
mod clocks;
mod conditional;
mod copies;
mod machine;
mod overflows;
mod rejections;
mod restores;
mod secrets;
mod simulation;
mod stores;
mod verification;
mod writers;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use self::bucket::{Bucket, Fault, VARIABLES};
use self::machine::{Machine, advance, distinct_time, true_time};
use bytes::Bytes;
use engine::{Applied, KeyRange, OsFile, Store, SystemBucket};
use state::snapshot::Compacted;
use tempfile::{TempDir, tempdir};

use crate::backup::Error;
use crate::backup::archive::{Archive, RETRY_PERIOD};
use crate::backup::backoff::RetryPolicy;
use crate::backup::buffer::ChangeBuffer;
use crate::backup::catalog::{Name, histories};
use crate::backup::checkpointer::Checkpointer;
use crate::backup::clock::micros;
use crate::backup::effects::{BUCKETS, Entry, Source};
use crate::backup::head::HeadReader;
use crate::backup::location::Location;
use crate::backup::object::Key;
use crate::backup::point::{Point, Target, Time};
use crate::backup::remote::Remote;
use crate::backup::replay::Restored;
use crate::backup::service::{CHECKPOINT_RETRY_PERIOD, LOG_RETRY_PERIOD};
use crate::backup::shared::{BackupState, Member, Options, Role};
use crate::backup::shipper::{IdleHead, Shipper};
use crate::backup::target_time::RetainedTimeline;

const SECOND: Duration = Duration::from_secs(1);
const LONG: Duration = Duration::from_secs(86_400);

/// A backup directory or bucket, and the settings for members started later.
struct Site {
    dir: TempDir,
    bucket: Option<Bucket>,
    /// Where members and restores run.
    machine: Arc<Machine>,
    cluster_id: u64,
    key: Option<Key>,
    max_lag: Duration,
    retention: Duration,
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
    shared: Arc<BackupState>,
    shipper: Shipper,
    checkpointer: Checkpointer,
}

/// Everything that a restore must reproduce.
#[derive(Debug, PartialEq)]
struct Contents {
    revision: i64,
    compacted: i64,
    history: u32,
    keys: Vec<(Vec<u8>, Vec<u8>)>,
    buckets: [Vec<(Bytes, Bytes)>; 5],
}

impl Site {
    fn new() -> Site {
        Site {
            dir: tempdir().unwrap(),
            bucket: None,
            machine: Machine::new(),
            cluster_id: 7,
            key: None,
            max_lag: LONG,
            retention: LONG,
            buffer_bytes: 64 << 20,
            checkpoint_interval: LONG,
            doubt: LONG,
        }
    }

    fn with_bucket() -> Site {
        Site { bucket: Some(Bucket::new(Machine::new())), ..Site::new() }
    }

    fn bucket(&self) -> MutexGuard<'_, bucket::State> {
        self.bucket.as_ref().unwrap().state()
    }

    fn directory(&self) -> PathBuf {
        self.dir.path().join("backup")
    }

    fn location(&self) -> Location {
        if self.bucket.is_some() { "s3://bucket".parse() } else { self.directory().to_str().unwrap().parse() }
            .unwrap()
    }

    fn remote(&self) -> Remote {
        self.remote_on(&self.machine, RETRY_PERIOD)
    }

    fn remote_on(&self, machine: &Arc<Machine>, retry_period: Duration) -> Remote {
        let policy = RetryPolicy::new(Arc::clone(machine) as _, retry_period, |_| {});
        let transport = self.bucket.clone().map(|bucket| Arc::new(bucket) as _);
        let mut remote =
            Remote::with_environment(self.location(), self.key.clone(), policy, owned(&VARIABLES), transport)
                .unwrap();
        remote.secret_prefixes = vec![b"secret/".to_vec()];
        remote
    }

    fn start(&self, member_id: u64, data: Data) -> Running {
        self.start_on(&self.machine, member_id, data)
    }

    fn start_on(&self, machine: &Arc<Machine>, member_id: u64, data: Data) -> Running {
        self.start_replaying(machine, member_id, data, |_| {})
    }

    fn start_replaying(
        &self,
        machine: &Arc<Machine>,
        member_id: u64,
        mut data: Data,
        replay: impl FnOnce(&mut Data),
    ) -> Running {
        let Site { max_lag, checkpoint_interval, retention, .. } = *self;
        let options = Options { location: self.location(), max_lag, checkpoint_interval, retention };
        let role = Arc::<Mutex<Role>>::default();
        let (current_role, history_file) = (Arc::clone(&role), data.dir.path().join("history"));
        let member = Member {
            cluster_id: self.cluster_id,
            member_id,
            history_file,
            doubt: self.doubt,
            role: Box::new(move || *current_role.lock().unwrap()),
        };
        let buffer =
            ChangeBuffer::attach_with_clock(&mut data.store, self.buffer_bytes, Arc::clone(machine) as _);
        replay(&mut data);
        let shared = Arc::new(BackupState::new(options, member, buffer));
        let shipper =
            Shipper::new(Arc::clone(&shared), self.remote_on(machine, LOG_RETRY_PERIOD).without_threads());
        let checkpointer = Checkpointer::new(
            Arc::clone(&shared),
            self.remote_on(machine, CHECKPOINT_RETRY_PERIOD).without_threads(),
        );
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
        Archive::read(self.remote(), Arc::clone(&self.machine) as _, history).unwrap()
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
        let listed = self.remote().list("", None).unwrap().into_iter();
        let mut names: Vec<String> =
            listed.map(|object| object.name).filter(|name| name.contains(with)).collect();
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

fn owned(variables: &[(&str, &str)]) -> impl Iterator<Item = (String, String)> {
    variables.iter().map(|(name, value)| (name.to_string(), value.to_string()))
}

/// Member 1 leads and has written up to revision 3. Member 2 follows.
fn pair(site: &Site) -> [Running; 2] {
    let mut members = [1, 2].map(|id| site.start(id, Data::new()));
    for member in &mut members {
        member.elected(1);
        member.rounds();
        member.work(2);
    }
    members
}

/// Polls as the members' threads do.
fn run(members: &mut [Running], duration: Duration, step: Duration) {
    let end = true_time().plus(micros(duration));
    while true_time() < end {
        advance(step);
        for member in &mut *members {
            member.shipper.poll();
            member.checkpointer.poll();
        }
    }
}

fn long_key(number: u64) -> String {
    format!("long/{number:01000}")
}

/// Deletes the keys of [`Data::fill`], of which there are at least `keys`, in one revision.
fn delete_filled(store: &mut Store, keys: u64) {
    let filled = keys_in(store).into_iter().filter(|(key, _)| key.starts_with(b"long/"));
    let mut write = store.begin();
    assert!(filled.map(|(key, _)| write.delete(&key).unwrap()).count() as u64 >= keys);
    write.finish().unwrap();
}

/// The current keys, with their records.
fn keys_in(store: &Store) -> Vec<(Vec<u8>, Vec<u8>)> {
    let view = store.reader().view();
    let (mut items, mut keys) = (view.range(&KeyRange::all(), view.revision()), Vec::new());
    while let Some(item) = items.try_next().unwrap() {
        keys.push((item.key.to_vec(), item.record().unwrap().to_vec()));
    }
    keys
}

impl Data {
    fn new() -> Data {
        Data::open(tempdir().unwrap(), 0)
    }

    fn open(dir: TempDir, term: u64) -> Data {
        let file = Arc::new(OsFile::open(&dir.path().join("db")).unwrap());
        Data { store: Store::open(file, engine::Options::default()).unwrap(), dir, term }
    }

    /// Copies the data directory.
    fn copy(&mut self) -> Data {
        self.store.checkpoint_now().unwrap();
        let dir = tempdir().unwrap();
        for file in std::fs::read_dir(&self.dir).unwrap().map(Result::unwrap) {
            std::fs::copy(file.path(), dir.path().join(file.file_name())).unwrap();
        }
        Data::open(dir, self.term)
    }

    /// Puts new keys of 1 KB.
    fn fill(&mut self, keys: u64) {
        (0..keys).for_each(|_| self.put(&long_key(self.store.applied().index), b"", 0));
    }

    fn entry<T>(&mut self, apply: impl FnOnce(&mut Store) -> T) {
        advance(Duration::from_micros(10));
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
            keys: keys_in(&self.store),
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

    fn round(&mut self) -> Result<(), Error> {
        advance(Duration::from_micros(10));
        self.shipper.round(IdleHead::Write)
    }

    fn rounds(&mut self) {
        self.round().unwrap();
        if let Some(session) = self.shared.session() {
            self.checkpointer.round(&session).unwrap();
            self.round().unwrap();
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
