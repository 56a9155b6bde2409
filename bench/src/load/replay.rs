//! `replay`: writes the changes of a [recording](crate::recording), one copy after another.
//!
//! The changes of one key are written in their order, one at a time. A change whose key is busy is deferred, and its
//! client takes the next one. So a latency is that of the server, and all clients stay busy.
//!
//! Each copy has its own prefix and its own permutation of the letters, so that a server that compresses gains nothing
//! from earlier copies. Copy 0 keeps the recorded text.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use rand::SeedableRng;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;

use super::arguments::LoadArguments;
use super::driver::{Log, OpResult, Reply, Scenario, Step, Turn};
use super::other_keys;
use super::plan::{Kind, Plan, usage};
use super::schedule::End;
use super::wire::{self, check_write, encode};
use crate::client::{Client, Method};
use crate::error::Result;
use crate::measure::{Stop, units};
use crate::recording::{Change, Recording};

/// The names of the load's counters.
pub(crate) const WRITTEN_BYTES: &str = "bytes of keys and values written, including the warm-up";
pub(crate) const LIVE_BYTES: &str = "bytes of them are in keys that exist at the end";
const PREFIX: &str = "/graven-bench";
/// With this many deferred changes, idle clients wait. It keeps the order close to that of the recording.
const MAX_DEFERRED: usize = 4096;

/// The flags of `replay`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReplayArguments {
    /// A file that `record` wrote.
    file: PathBuf,
    /// Write this many whole copies, without a warm-up.
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["total", "duration"], value_parser = clap::value_parser!(u32).range(1..))]
    copies: Option<u32>,
    /// The prefix of all copies. It may have only keys of earlier replays.
    #[arg(long, value_name = "KEY", default_value = PREFIX)]
    prefix: String,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ReplayLoad {
    recording: Arc<Recording>,
    prefix: String,
    copies: Option<u32>,
    /// The number of the first copy.
    first_copy: u64,
}

impl ReplayLoad {
    pub(crate) fn new(recording: Recording, copies: Option<u32>) -> ReplayLoad {
        ReplayLoad { recording: Arc::new(recording), prefix: PREFIX.to_owned(), copies, first_copy: 0 }
    }

    /// The end of the load, if the number of copies determines it.
    pub(crate) fn end(&self) -> Option<End> {
        self.total().map(End::Total)
    }

    fn total(&self) -> Option<u64> {
        self.copies.map(|copies| u64::from(copies) * self.recording.changes.len() as u64)
    }

    pub(crate) fn details(&self) -> String {
        let Recording { path, changes, .. } = &*self.recording;
        let (changes, bytes) =
            (units::number(changes.len() as f64), units::bytes(self.recording.size_bytes()));
        format!("{}, {changes} changes and {bytes} in each copy", path.display())
    }

    /// Skips the copies of earlier replays, whose text a server may remember. Fails with a usage error if the prefix
    /// has other keys.
    pub(super) fn after_earlier_copies(&self, plan: &Plan, stop: &Stop) -> Result<ReplayLoad> {
        let mut first_copy = 0;
        other_keys::check_prefix(plan, &format!("{}/", self.prefix), "another --prefix", stop, &mut |key| {
            let copy = copy_number(&self.prefix, key);
            first_copy = first_copy.max(copy.map_or(0, |copy| u64::from(copy) + 1));
            copy.is_some()
        })?;
        Ok(ReplayLoad { first_copy, ..self.clone() })
    }
}

impl Plan {
    /// The plan of `replay`. Fails with a usage error if the flags conflict or the file is not a valid recording.
    pub(crate) fn replay(own: &ReplayArguments, arguments: &LoadArguments) -> Result<Plan> {
        if arguments.threads > 1 {
            return usage("--threads cannot be used with replay, which runs on one thread: leave it out");
        }
        if arguments.key_space.is_some() || arguments.key_size.is_some() {
            return usage(
                "--key-space and --key-size cannot be used with replay: the recording has the keys",
            );
        }
        if own.prefix.is_empty() || own.prefix.ends_with('/') {
            return usage("--prefix must not be empty or end with /, such as /graven-bench");
        }
        arguments.files.check_beside([own.file.as_path()])?;
        let load = ReplayLoad::new(Recording::open(&own.file)?, own.copies);
        let end = load.end();
        let plan = Plan::new(Kind::Replay(ReplayLoad { prefix: own.prefix.clone(), ..load }), arguments)?;
        Ok(match end {
            Some(end) => Plan { end, warm_up: Duration::ZERO, ..plan },
            None => plan,
        })
    }
}

/// The scenario. A position counts the changes of all copies from 0.
pub(super) struct Replay {
    load: ReplayLoad,
    seed: u64,
    next_position: u64,
    /// The keys that are being written or are in `ready`, by copy and key number, with their deferred positions.
    busy: HashMap<(u64, usize), VecDeque<u64>>,
    deferred: usize,
    /// Deferred positions whose key has become free.
    ready: VecDeque<u64>,
    /// The clients for which there is no change yet.
    waiting: VecDeque<Turn>,
    calls: Vec<Call>,
    /// The letters of the copies in progress.
    letters: VecDeque<Letters>,
    max_revision: i64,
    written_bytes: u64,
    live_bytes: u64,
    key: Vec<u8>,
    message: Vec<u8>,
}

#[derive(Clone, Copy, Default)]
struct Call {
    position: u64,
    key_bytes: u64,
    max_revision: i64,
}

impl Replay {
    pub(super) fn new(load: &ReplayLoad, seed: u64, clients: usize) -> Replay {
        Replay {
            load: load.clone(),
            seed,
            next_position: 0,
            busy: HashMap::new(),
            deferred: 0,
            ready: VecDeque::new(),
            waiting: VecDeque::new(),
            calls: vec![Call::default(); clients],
            letters: VecDeque::new(),
            max_revision: 0,
            written_bytes: 0,
            live_bytes: 0,
            key: Vec::new(),
            message: Vec::new(),
        }
    }

    /// The position to write next. `None` if all that may be written now have a busy key.
    fn take(&mut self) -> Option<u64> {
        if let Some(position) = self.ready.pop_front() {
            return Some(position);
        }
        while self.deferred < MAX_DEFERRED && self.load.total().is_none_or(|total| self.next_position < total)
        {
            let position = self.next_position;
            self.next_position += 1;
            let (copy, change) = locate(&self.load, position);
            match self.busy.entry((copy, change.key_number)) {
                Entry::Occupied(mut entry) => entry.get_mut().push_back(position),
                Entry::Vacant(entry) => {
                    entry.insert(VecDeque::new());
                    return Some(position);
                }
            }
            self.deferred += 1;
        }
        None
    }

    /// Makes the next change of the same key ready.
    fn release(&mut self, position: u64) {
        let (copy, change) = locate(&self.load, position);
        let key = (copy, change.key_number);
        match self.busy.get_mut(&key).and_then(VecDeque::pop_front) {
            Some(next) => {
                self.deferred -= 1;
                self.ready.push_back(next);
            }
            None => drop(self.busy.remove(&key)),
        }
    }

    fn send_waiting(&mut self, grpc: &mut Client) {
        while let Some(&Turn { client, connection, .. }) = self.waiting.front() {
            let Some(position) = self.take() else { return };
            self.waiting.pop_front();
            let method = self.encode(position);
            let key_bytes = self.key.len() as u64;
            self.calls[client] = Call { position, key_bytes, max_revision: self.max_revision };
            grpc.call(connection, method, &self.message, client as u64);
        }
    }

    fn encode(&mut self, position: u64) -> Method {
        let (copy, change) = locate(&self.load, position);
        let at = self.letters.iter().position(|letters| letters.copy == copy).unwrap_or_else(|| {
            self.letters.truncate(3);
            self.letters.push_front(Letters::new(self.seed, copy));
            0
        });
        let (letters, recording) = (&self.letters[at], &self.load.recording);
        letters.write_key(&self.load.prefix, recording.key(change), &mut self.key);
        // The key is the first field of both requests, and a deletion has no value.
        let value = recording.value(change);
        self.message.clear();
        encode::put(&self.key, value, &mut self.message);
        let start = self.message.len() - value.len();
        letters.replace(&mut self.message[start..]);
        if change.is_delete { Method::DeleteRange } else { Method::Put }
    }

    fn acknowledged(&mut self, call: Call, response: &[u8]) -> OpResult {
        let (_, change) = locate(&self.load, call.position);
        // A deletion of a key that does not exist makes no revision.
        let revision =
            check_write(wire::revision(response)?, call.max_revision - i64::from(change.is_delete))?;
        self.max_revision = self.max_revision.max(revision);
        let bytes = call.key_bytes + self.load.recording.value(change).len() as u64;
        let previous = change.previous_bytes.map_or(0, |bytes| call.key_bytes + u64::from(bytes));
        self.written_bytes += bytes;
        self.live_bytes = self.live_bytes.saturating_sub(previous) + if change.is_delete { 0 } else { bytes };
        Ok(Step::Success(change.is_delete.into()))
    }
}

/// The copy and the change at a position.
fn locate(load: &ReplayLoad, position: u64) -> (u64, &Change) {
    let changes = &load.recording.changes;
    let count = changes.len() as u64;
    (load.first_copy + position / count, &changes[(position % count) as usize])
}

impl Scenario for Replay {
    fn kinds(&self) -> &'static [&'static str] {
        &["put", "delete"]
    }

    fn begin(&mut self, grpc: &mut Client, turn: Turn) {
        self.waiting.push_back(turn);
        self.send_waiting(grpc);
    }

    fn on_reply(&mut self, grpc: &mut Client, reply: Reply<'_>, _: &mut Log) -> OpResult {
        let call = self.calls[reply.client];
        let result =
            reply.response.map_err(Into::into).and_then(|response| self.acknowledged(call, response));
        self.release(call.position);
        self.send_waiting(grpc);
        result
    }

    fn close(&mut self, _: &mut Client, log: &mut Log) {
        log.stats.count(WRITTEN_BYTES, self.written_bytes);
        log.stats.count(LIVE_BYTES, self.live_bytes);
    }
}

/// Recorded keys with this prefix go below [`SECRETS`] in all copies, so that one prefix selects them all.
const RECORDED_SECRETS: &[u8] = b"/registry/secrets/";
const SECRETS: &str = "/secrets";
const COPY: &str = "/copy-";

struct Letters {
    copy: u64,
    table: [u8; 256],
}

impl Letters {
    fn new(seed: u64, copy: u64) -> Letters {
        let mut table = std::array::from_fn(|byte| byte as u8);
        if copy > 0 {
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            random.set_stream(copy);
            for first in *b"aA" {
                table[usize::from(first)..][..26].shuffle(&mut random);
            }
        }
        Letters { copy, table }
    }

    fn replace(&self, text: &mut [u8]) {
        let (words, rest) = text.as_chunks_mut::<8>();
        // One store for eight bytes.
        for word in words {
            *word = word.map(|byte| self.table[usize::from(byte)]);
        }
        for byte in rest {
            *byte = self.table[usize::from(*byte)];
        }
    }

    /// Replaces `out` with the name of a recorded key in this copy.
    fn write_key(&self, prefix: &str, recorded: &[u8], out: &mut Vec<u8>) {
        let secrets = if recorded.starts_with(RECORDED_SECRETS) { SECRETS } else { "" };
        out.clear();
        write!(out, "{prefix}{secrets}{COPY}{:04}:", self.copy).expect("a Vec accepts all bytes");
        let start = out.len();
        out.extend_from_slice(recorded);
        self.replace(&mut out[start..]);
    }
}

/// The copy that a key belongs to. `None` if no replay writes this key.
fn copy_number(prefix: &str, key: &[u8]) -> Option<u32> {
    let rest = key.strip_prefix(prefix.as_bytes())?;
    let rest = rest.strip_prefix(SECRETS.as_bytes()).unwrap_or(rest).strip_prefix(COPY.as_bytes())?;
    let digits = &rest[..rest.iter().position(|byte| *byte == b':').filter(|length| *length >= 4)?];
    std::str::from_utf8(digits).ok()?.parse().ok()
}
