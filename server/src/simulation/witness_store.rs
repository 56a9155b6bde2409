//! The store of the witness's record, and the members' links to it. The members use the production client.
//!
//! A request and its response each take [`ONE_WAY`]. Partitions cut either of them, and a bad network loses or delays
//! them, also beyond the client's timeout. So a write can take effect after its member has given up or has crashed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{io, mem};

use features::witness::{Document, Location, Problem, Seen, Store, Stored, async_trait};
use rand::RngExt as _;
use replication::witness::{WitnessRecord, is_witness};
use tokio::sync::oneshot;

use super::host::Host;
use super::plan::{ELECTION, Kind, Millis};
use super::tasks::SimulatedEnvironment;
use super::world::{Event, World};
use crate::member::{Environment as _, WitnessHost};

/// The store's number in partitions and faults.
pub(super) const WITNESS: u64 = u64::MAX;
const ONE_WAY: Millis = 10;
/// The store's own sync, before it responds to a write.
const SYNC_TIME: Millis = 2;
const TIMEOUT: Duration = Duration::from_secs(3);
/// A write that is rejected as too frequent is repeated, as by the client of a bucket.
const THROTTLED: &str = "too many writes";
const THROTTLE_BACKOFF: Duration = Duration::from_secs(1);
const MAX_THROTTLED_WRITES: usize = 5;

/// The object after a read or a write. `None` if it is missing, or if the write's condition has failed.
type Response = Result<Option<Stored>, Problem>;

enum Operation {
    Read,
    /// A probe writes the bytes that the object already has.
    Write {
        bytes: Vec<u8>,
        version: Option<String>,
        is_probe: bool,
    },
    Delete,
}

/// A request on its way to the store.
pub(super) struct StoreRequest {
    url: String,
    operation: Operation,
    /// `None` if the member already has an error.
    reply: Option<oneshot::Sender<Response>>,
}

impl StoreRequest {
    /// What a leader or a candidate writes. `witness add` writes only the term 0.
    fn document(&self) -> Option<Document> {
        let Operation::Write { bytes, is_probe: false, .. } = &self.operation else { return None };
        let document = Document::decode(bytes).expect("a member writes a valid record");
        (!document.is_retired && document.record.term > 0).then_some(document)
    }
}

/// A response on its way to a member.
pub(super) struct StoreResponse(oneshot::Sender<Response>, Response);

/// Selects the writes that stay in the network until [`World::release_witness_writes`].
#[derive(Clone, Copy)]
pub(super) enum Hold {
    /// Their members go on waiting.
    Delayed(fn(&WitnessRecord) -> bool),
    /// Their members get an error at once.
    Abandoned(fn(&WitnessRecord) -> bool),
}

/// How a store that is up differs from a fast and reliable one.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Behavior {
    /// Added to [`ONE_WAY`].
    pub(super) delay: Millis,
    /// For this time after a write, it rejects further writes of that object.
    pub(super) write_gap: Millis,
    pub(super) lost_replies_percent: u32,
    pub(super) rejects_writes: bool,
}

#[derive(Default)]
pub(super) struct WitnessStore {
    pub(super) behavior: Behavior,
    /// By URL.
    written_at: BTreeMap<String, Millis>,
    /// By URL. A scenario may change them.
    pub(super) objects: BTreeMap<String, Stored>,
    /// The last record that a leader or a candidate has written, by the witness's ID.
    records: BTreeMap<u64, WitnessRecord>,
    /// It refuses connections.
    pub(super) is_down: bool,
    pub(super) hold: Option<Hold>,
    /// With their senders.
    pub(super) held: Vec<(u64, StoreRequest)>,
    pub(super) reads: u64,
    /// Those that members have sent, whatever became of them. Probes are counted separately.
    pub(super) writes: u64,
    pub(super) probes: u64,
    writes_in_flight: u64,
    last_version: u64,
}

impl WitnessStore {
    pub(super) fn record(&self, witness: u64) -> WitnessRecord {
        self.records.get(&witness).copied().unwrap_or_default()
    }

    pub(super) fn put(&mut self, url: &str, bytes: Vec<u8>) -> Stored {
        self.last_version += 1;
        let stored = Stored { bytes, version: self.last_version.to_string() };
        self.objects.insert(url.to_owned(), stored.clone());
        stored
    }
}

/// What a member's disk keeps for its witness.
#[derive(Clone, Copy, Default)]
pub(super) struct WitnessFiles {
    seen: Seen,
    has_format: bool,
    instances: u64,
}

pub(super) struct SimulatedWitnessHost {
    pub(super) member: u64,
    pub(super) files: Arc<Mutex<WitnessFiles>>,
    pub(super) environment: SimulatedEnvironment,
}

impl WitnessHost for SimulatedWitnessHost {
    fn open(&self, location: &Location) -> Arc<dyn Store> {
        Arc::new(Connection { url: location.to_string(), environment: self.environment.clone() })
    }

    fn new_instance(&self) -> u64 {
        let mut files = self.files.lock().unwrap();
        files.instances += 1;
        self.member << 32 | files.instances
    }

    fn load_seen(&self) -> Seen {
        self.files.lock().unwrap().seen
    }

    fn save_seen(&self, seen: &Seen) -> io::Result<()> {
        self.files.lock().unwrap().seen = *seen;
        Ok(())
    }

    fn had_format(&self) -> bool {
        self.files.lock().unwrap().has_format
    }

    fn set_format(&self, has_witness: bool) -> io::Result<()> {
        self.files.lock().unwrap().has_format = has_witness;
        Ok(())
    }
}

/// A member's connection to one object.
struct Connection {
    url: String,
    environment: SimulatedEnvironment,
}

impl Connection {
    async fn call(&self, operation: Operation) -> Response {
        let (reply, response) = oneshot::channel();
        let request = StoreRequest { url: self.url.clone(), operation, reply: Some(reply) };
        self.environment.port.outbox().store_requests.push(request);
        tokio::select! {
            biased;
            Ok(response) = response => response,
            () = self.environment.sleep(TIMEOUT) => Err(Problem::Unreachable("no response".to_owned())),
        }
    }
}

#[async_trait]
impl Store for Connection {
    async fn read(&self) -> Response {
        self.call(Operation::Read).await
    }

    async fn write(&self, bytes: &[u8], expected: Option<&Stored>) -> Result<Option<String>, Problem> {
        let is_probe = expected.is_some_and(|stored| stored.bytes == bytes);
        for attempt in 0..MAX_THROTTLED_WRITES {
            if attempt > 0 {
                self.environment.sleep(THROTTLE_BACKOFF).await;
            }
            let version = expected.map(|stored| stored.version.clone());
            match self.call(Operation::Write { bytes: bytes.to_vec(), version, is_probe }).await {
                Err(Problem::Unreachable(why)) if why == THROTTLED => {}
                response => return Ok(response?.map(|stored| stored.version)),
            }
        }
        Err(Problem::Unreachable(THROTTLED.to_owned()))
    }

    async fn delete(&self) -> Result<(), Problem> {
        self.call(Operation::Delete).await.map(drop)
    }
}

impl World {
    /// The ID of the cluster's witness.
    pub(super) fn witness_id(&self) -> Option<u64> {
        self.oracle.membership.voters.iter().copied().find(|id| is_witness(*id))
    }

    /// Both members have every committed entry, and the witness would vote for either.
    pub(super) fn has_two_copies(&self) -> bool {
        let mut statuses = self.hosts.values().filter_map(Host::status);
        self.witness_id().is_some_and(|id| self.witness.record(id).alone == 0)
            && self.witness.writes_in_flight == 0
            && statuses.all(|status| !status.witness().is_alone)
    }

    /// The delay of a request or a response of this member. `None` if it is lost.
    fn witness_delay(&mut self, member: u64) -> Option<Millis> {
        if !self.has_fault(member, Kind::BadNetwork) && !self.has_fault(WITNESS, Kind::BadNetwork) {
            return Some(ONE_WAY + self.witness.behavior.delay);
        }
        let longest =
            [Some(30), Some(30), Some(ELECTION), Some(4 * ELECTION), None][self.rng.random_range(0..5)];
        longest.map(|longest| self.rng.random_range(1..longest))
    }

    pub(super) fn send_to_witness(&mut self, from: u64, mut request: StoreRequest) {
        let record = request.document().map(|document| document.record);
        let is_read = matches!(request.operation, Operation::Read);
        self.witness.reads += u64::from(is_read);
        let is_probe = matches!(request.operation, Operation::Write { is_probe: true, .. });
        self.witness.probes += u64::from(is_probe);
        self.witness.writes += u64::from(!is_read && !is_probe);
        if let Some(record) = record {
            self.trace_line(format_args!("{from} > witness: {record:?}"));
            self.check_witness_vote(from, &record);
            match self.witness.hold {
                Some(Hold::Delayed(selects)) if selects(&record) => {
                    return self.witness.held.push((from, request));
                }
                Some(Hold::Abandoned(selects)) if selects(&record) => {
                    self.reset_connection(from, &mut request);
                    return self.witness.held.push((from, request));
                }
                _ => {}
            }
        }
        if let Some(delay) = self.witness_delay(from) {
            self.witness.writes_in_flight += u64::from(!is_read);
            self.after(delay, Event::StoreRequest(from, Box::new(request)));
        }
    }

    fn reset_connection(&mut self, member: u64, request: &mut StoreRequest) {
        let error = Err(Problem::Unreachable("the connection is reset".to_owned()));
        if let Some(reply) = request.reply.take() {
            self.after(ONE_WAY, Event::StoreResponse(member, Box::new(StoreResponse(reply, error))));
        }
    }

    /// Ends the hold. The writes arrive now, in their order.
    pub(super) fn release_witness_writes(&mut self) {
        self.witness.hold = None;
        for (from, request) in mem::take(&mut self.witness.held) {
            self.execute_at_witness(from, request);
        }
    }

    pub(super) fn deliver_to_witness(&mut self, from: u64, mut request: StoreRequest) {
        self.witness.writes_in_flight -= u64::from(!matches!(request.operation, Operation::Read));
        if self.witness.is_down {
            self.reset_connection(from, &mut request);
        } else if !self.is_cut(from, WITNESS) {
            self.execute_at_witness(from, request);
        }
    }

    fn execute_at_witness(&mut self, from: u64, request: StoreRequest) {
        let document = request.document();
        let StoreRequest { url, operation, reply } = request;
        let current = self.witness.objects.get(&url).cloned();
        let Behavior { write_gap, rejects_writes, .. } = self.witness.behavior;
        let is_throttled = self.witness.written_at.get(&url).is_some_and(|time| self.now < time + write_gap);
        let (result, time) = match operation {
            Operation::Write { .. } | Operation::Delete if rejects_writes => {
                return self.reply_from_witness(from, reply, 0, Err(Problem::Denied("read-only".to_owned())));
            }
            Operation::Write { .. } if is_throttled => {
                let problem = Problem::Unreachable(THROTTLED.to_owned());
                return self.reply_from_witness(from, reply, 0, Err(problem));
            }
            Operation::Read => (current.clone(), 0),
            Operation::Delete => (self.witness.objects.remove(&url), SYNC_TIME),
            Operation::Write { bytes, version, .. }
                if version.as_ref() == current.as_ref().map(|it| &it.version) =>
            {
                self.witness.written_at.insert(url.clone(), self.now);
                (Some(self.witness.put(&url, bytes)), SYNC_TIME)
            }
            Operation::Write { .. } => {
                if document.is_some() {
                    self.count("witness: conflicts");
                }
                (None, 0)
            }
        };
        let reply = reply.filter(|reply| !reply.is_closed());
        if let Some(document) = document.filter(|_| result.is_some()) {
            let before =
                Document::decode(&current.expect("only `witness add` creates a record").bytes).unwrap();
            self.observe_record(before.record, document);
            if reply.is_none() {
                self.count("witness: abandoned writes that take effect");
            }
        }
        self.reply_from_witness(from, reply, time, Ok(result));
    }

    fn reply_from_witness(
        &mut self,
        to: u64,
        reply: Option<oneshot::Sender<Response>>,
        wait: Millis,
        response: Response,
    ) {
        let percent = self.witness.behavior.lost_replies_percent;
        let is_lost = percent > 0 && self.rng.random_ratio(percent, 100);
        if let Some((reply, delay)) = reply.zip(self.witness_delay(to)).filter(|_| !is_lost) {
            self.after(wait + delay, Event::StoreResponse(to, Box::new(StoreResponse(reply, response))));
        }
    }

    fn observe_record(&mut self, before: WitnessRecord, Document { identity, record, .. }: Document) {
        self.witness.records.insert(identity.witness, record);
        assert!(record.term >= before.term, "the witness is back at {record:?} after {before:?}");
        self.count(match record.alone {
            _ if record.mark == before.mark && record.term > before.term => "witness: votes",
            0 => "witness: returns",
            _ => "witness: leaders that go alone",
        });
        // The new record must not let a member without the last entry lead.
        self.audit(self.oracle.last());
    }

    pub(super) fn deliver_from_witness(&mut self, to: u64, StoreResponse(reply, response): StoreResponse) {
        if !self.is_cut(WITNESS, to) && reply.send(response).is_ok() {
            self.wake(to);
        }
    }
}
