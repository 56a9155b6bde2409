//! The client and the life of a record, on a store in memory.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::FutureExt as _;
use replication::Position;
use replication::witness::{Operation, Outcome, Request, WitnessRecord, witness_id};

use crate::witness::*;

const OWN: Identity = Identity { cluster: 0xc1, witness: witness_id(1), instance: 7 };
const NOW: Duration = Duration::new(1_800_000_000, 123_456_789);
const A: u64 = 0xa;
const B: u64 = 0xb;
const MARK: Position = Position { index: 9, term: 2 };
const GO_ALONE: Operation = Operation::GoAlone { term: 2, mark: MARK };
const RETURN: Operation = Operation::Return { term: 2, mark: MARK };
const VOTE: Operation = Operation::Vote { term: 3, last: MARK };
const PRE_VOTE: Operation = Operation::PreVote { term: 3, last: MARK };

/// As in S3, a version is derived from the contents.
#[derive(Default)]
struct Memory(Mutex<State>);

#[derive(Default)]
struct State {
    value: Option<Vec<u8>>,
    fault: Option<Fault>,
    /// `r`, `w` or `d` for each request.
    requests: String,
    /// The value at the last read.
    last_read: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    LosesResponses,
    RejectsDeletes,
    RejectsWrites,
    DropsWrites,
    /// It compares before it locks, so concurrent writers all see the old value.
    Races,
    AcceptsVersionOfFirstRecord,
    IgnoresAbsence,
}

#[async_trait]
impl Store for Memory {
    async fn read(&self) -> Result<Option<Stored>, Problem> {
        let mut state = self.state();
        state.requests.push('r');
        state.last_read = state.value.clone();
        Ok(state.value.clone().map(|bytes| Stored { version: bytes.escape_ascii().to_string(), bytes }))
    }

    async fn write(&self, bytes: &[u8], expected: Option<&Stored>) -> Result<Option<String>, Problem> {
        let mut state = self.state();
        state.requests.push('w');
        let expected = expected.map(|stored| stored.bytes.clone());
        let holds = match (state.fault, &expected) {
            (Some(Fault::RejectsWrites), _) => false,
            (Some(Fault::Races), _) => expected == state.last_read,
            (Some(Fault::IgnoresAbsence), None) => true,
            (Some(Fault::AcceptsVersionOfFirstRecord), Some(old)) if *old == first_record() => {
                expected == state.value || expected != state.last_read
            }
            // It confirms one write of each race.
            (Some(Fault::DropsWrites), _) => return Ok(state.requests.ends_with("rw").then(String::new)),
            _ => expected == state.value,
        };
        if holds {
            state.value = Some(bytes.to_vec());
        }
        if state.fault == Some(Fault::LosesResponses) {
            return Err(Problem::Unreachable("timeout".to_owned()));
        }
        Ok(holds.then(|| bytes.escape_ascii().to_string()))
    }

    async fn delete(&self) -> Result<(), Problem> {
        let mut state = self.state();
        state.requests.push('d');
        if state.fault == Some(Fault::RejectsDeletes) {
            return Err(Problem::Denied("read and write only".to_owned()));
        }
        state.value = None;
        Ok(())
    }
}

impl Memory {
    fn with(value: Option<Vec<u8>>) -> Arc<Memory> {
        Arc::new(Memory(Mutex::new(State { value, ..State::default() })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    fn value(&self) -> Option<Vec<u8>> {
        self.state().value.clone()
    }

    fn document(&self) -> Document {
        Document::decode(&self.value().unwrap()).unwrap()
    }

    fn take_requests(&self) -> String {
        std::mem::take(&mut self.state().requests)
    }
}

fn ready<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().unwrap()
}

fn record_of(identity: Identity) -> Document {
    Document { identity, ..Document::default() }.next(NOW)
}

fn first_record() -> Vec<u8> {
    record_of(OWN).encode()
}

fn client(store: &Arc<Memory>, member: u64, seen: Seen) -> Client {
    Client::new(store.clone(), OWN, member, seen)
}

fn pair() -> (Arc<Memory>, Client, Client) {
    let store = Memory::with(Some(first_record()));
    let (a, b) = (client(&store, A, Seen::default()), client(&store, B, Seen::default()));
    (store, a, b)
}

fn ask(client: &mut Client, operation: Operation) -> Outcome {
    let response = ready(client.execute(Request { id: 5, witness: OWN.witness, operation }, NOW));
    assert_eq!(response.id, 5);
    response.outcome
}

fn grants(client: &mut Client, operation: Operation) -> bool {
    matches!(ask(client, operation), Outcome::Granted(_))
}

#[test]
fn the_stored_format_is_stable() {
    let text = r#"{"graven_witness":1,"cluster":"c1","witness":"ffffffffffff0001","instance":"7","generation":2,"term":2,"vote":"a","alone":"a","mark_term":2,"mark_index":9,"changed_unix_ms":1800000000123,"retired":false}"#;
    let (store, mut a, _) = pair();
    assert!(grants(&mut a, GO_ALONE));
    assert_eq!(store.value().unwrap(), text.as_bytes());
    assert_eq!(Document::decode(text.as_bytes()).ok(), a.health().last);
    for (from, to, reason) in [
        (":1,", ":2,", "has format 2"),
        ("\"alone\"", "\"planted\"", "alone is missing"),
        ("\"a\"", "\"planted\"", "vote is missing or invalid"),
        (":2,", ":18446744073709551615,", "generation is missing or invalid"),
        ("\"term\":2,", "\"term\":4611686018427387904,", "term is missing or invalid"),
        ("}", "planted", "not JSON"),
        (text, "[\"planted\"]", "graven_witness is missing"),
    ] {
        let error = Document::decode(text.replacen(from, to, 1).as_bytes()).unwrap_err().to_string();
        assert!(error.contains(reason) && !error.contains("planted"), "{error}");
    }
}

#[test]
fn a_read_writes_nothing_and_makes_the_next_write_one_request() {
    let (store, mut a, _) = pair();
    assert!([Operation::Read, Operation::Read, PRE_VOTE].into_iter().all(|read| grants(&mut a, read)));
    assert_eq!(store.take_requests(), "rrr");
    assert!([GO_ALONE, GO_ALONE, RETURN].into_iter().all(|write| grants(&mut a, write)));
    assert_eq!((store.take_requests().as_str(), store.document().generation), ("www", 4));
    assert_eq!(a.health().last_contact, Some(NOW));
}

#[test]
fn no_decision_rests_on_an_outdated_record() {
    let (store, mut a, mut b) = pair();
    assert!(grants(&mut b, Operation::Read) && grants(&mut a, GO_ALONE));
    store.take_requests();
    assert_eq!(ask(&mut b, VOTE), Outcome::Refused(store.document().record));
    assert_eq!(store.take_requests(), "wr");
    assert!(grants(&mut a, RETURN) && grants(&mut b, PRE_VOTE));
    assert!(grants(&mut a, GO_ALONE) && !grants(&mut b, PRE_VOTE));
    assert!(grants(&mut a, RETURN) && grants(&mut b, VOTE));
    assert_eq!(ask(&mut a, GO_ALONE), Outcome::Refused(store.document().record));
}

#[test]
fn an_unknown_outcome_endless_conflicts_and_another_witness_are_failures() {
    let (store, mut a, _) = pair();
    store.state().fault = Some(Fault::LosesResponses);
    assert_eq!(ask(&mut a, GO_ALONE), Outcome::Failed);
    assert_eq!((store.take_requests().as_str(), store.document().record.alone), ("rw", A));
    store.state().fault = Some(Fault::RejectsWrites);
    assert_eq!(ask(&mut a, GO_ALONE), Outcome::Failed);
    assert!(matches!(a.health().problem, Some(Problem::Unreachable(_))));
    store.state().fault = None;
    let request = Request { id: 1, witness: witness_id(2), operation: GO_ALONE };
    assert_eq!(ready(a.execute(request, NOW)).outcome, Outcome::Failed);
    assert!(grants(&mut a, GO_ALONE) && a.health().problem.is_none());
}

#[test]
fn reads_hide_a_failed_write_only_after_a_while() {
    let (store, mut a, _) = pair();
    store.state().fault = Some(Fault::LosesResponses);
    assert_eq!(ask(&mut a, GO_ALONE), Outcome::Failed);
    for (seconds, is_reported) in [(14, true), (15, false)] {
        let read = Request { id: 6, witness: OWN.witness, operation: Operation::Read };
        let response = ready(a.execute(read, NOW + Duration::from_secs(seconds)));
        assert!(matches!(response.outcome, Outcome::Granted(_)));
        assert_eq!(a.health().problem.is_some(), is_reported);
    }
}

#[test]
fn a_record_that_is_not_trusted_grants_nothing_and_is_not_written() {
    for (value, name, outcome) in [
        (None, "missing", Outcome::Failed),
        (Some(b"{}".to_vec()), "not a valid record", Outcome::Failed),
        (Some(record_of(Identity { cluster: 2, ..OWN }).encode()), "another cluster", Outcome::Failed),
        (Some(record_of(Identity { instance: 8, ..OWN }).encode()), "replaced", Outcome::Revoked),
        (
            Some(Document { is_retired: true, ..record_of(OWN).next(NOW) }.encode()),
            "retired",
            Outcome::Revoked,
        ),
    ] {
        let (store, mut a, _) = pair();
        assert!(grants(&mut a, Operation::Read));
        store.state().value.clone_from(&value);
        for operation in [GO_ALONE, Operation::Read, PRE_VOTE, VOTE, RETURN] {
            assert_eq!(ask(&mut a, operation), outcome, "{name}");
            assert!(a.health().problem.unwrap().to_string().contains(name), "{name}");
        }
        assert_eq!(store.value(), value);
        store.state().value = Some(first_record());
        assert_eq!(grants(&mut a, Operation::Read), name != "retired", "{name}");
    }
}

#[test]
fn an_older_record_is_distrusted_after_a_restart_and_retired_for_the_peer() {
    let (store, mut a, mut b) = pair();
    assert!(grants(&mut a, GO_ALONE));
    let (newest, restart) = (store.value(), |old: &Client| Seen::decode(&old.seen().encode()).unwrap());
    let mut a = client(&store, A, restart(&a));
    store.state().value = Some(first_record());
    store.state().fault = Some(Fault::RejectsWrites);
    assert_eq!(ask(&mut a, Operation::Read), Outcome::Revoked);
    store.state().fault = None;
    assert_eq!((ask(&mut a, GO_ALONE), a.health().problem), (Outcome::Revoked, Some(Problem::Older)));
    assert_eq!((ask(&mut b, VOTE), b.health().problem), (Outcome::Revoked, Some(Problem::Retired)));

    store.state().value = newest;
    assert_eq!(ask(&mut client(&store, A, restart(&a)), GO_ALONE), Outcome::Revoked);
    let next = Identity { instance: 8, ..OWN };
    ready(create(&*store, next, WitnessRecord::default(), NOW)).unwrap();
    assert!(grants(&mut Client::new(store.clone(), next, A, a.seen()), GO_ALONE));
}

#[test]
fn a_restored_record_is_noticed_although_the_peer_has_written_the_same_generation() {
    let (store, mut a, mut b) = pair();
    assert!(grants(&mut a, GO_ALONE));
    store.state().value = Some(first_record());
    assert!(grants(&mut b, VOTE));
    assert_eq!((ask(&mut a, Operation::Read), a.health().problem), (Outcome::Revoked, Some(Problem::Older)));
}

#[test]
fn a_clone_neither_undoes_nor_retires_the_record_of_a_leader_that_is_alone() {
    for operation in [RETURN, GO_ALONE] {
        let (store, ..) = pair();
        let [mut original, mut clone] =
            [1, 2].map(|writer| client(&store, A, Seen::default()).in_process(writer, 1));
        assert!(grants(&mut original, GO_ALONE));
        assert_eq!(
            (ask(&mut clone, operation), clone.health().problem),
            (Outcome::Revoked, Some(Problem::Copied))
        );
        assert_eq!(Seen::decode(&clone.seen().encode()), Some(clone.seen()));
        assert!(grants(&mut original, Operation::Read) && store.document().generation == 2);
    }
}

#[test]
fn a_leader_that_is_alone_retires_a_return_that_it_has_not_sent() {
    let (store, mut a, _) = pair();
    assert!(grants(&mut a, GO_ALONE) && grants(&mut client(&store, A, a.seen()), RETURN));
    assert_eq!(ask(&mut a, Operation::Read), Outcome::Revoked);
    assert!(store.document().is_retired);
}

#[test]
fn neither_a_late_write_of_an_earlier_process_nor_an_upgrade_counts_as_a_change() {
    let (store, earlier, _) = pair();
    let mut a = client(&store, A, Seen::default()).in_process(2, 2);
    assert!(grants(&mut a, Operation::Read) && grants(&mut earlier.in_process(1, 1), GO_ALONE));
    assert!(grants(&mut a, PRE_VOTE) && grants(&mut a, VOTE));
    let seen = Seen { last: Some(Document { writer: 0, ..store.document() }), ..Seen::default() };
    assert!(grants(&mut client(&store, B, seen).in_process(3, 2), Operation::Read));
}

#[test]
fn only_a_retired_record_is_replaced_and_only_the_own_one_is_retired_or_discarded() {
    let store = Memory::with(None);
    assert_eq!(ready(retire(&*store, OWN, NOW)), Ok(None));
    for _ in 0..2 {
        assert_eq!(ready(create(&*store, OWN, WitnessRecord::default(), NOW)), Ok(()));
    }
    let (clone, foreign) = (Identity { instance: 8, ..OWN }, Identity { cluster: 2, ..OWN });
    for other in [clone, foreign] {
        assert_eq!(
            ready(create(&*store, other, WitnessRecord::default(), NOW)),
            Err(Problem::InUse { cluster: 0xc1 })
        );
        assert!(ready(retire(&*store, other, NOW)).is_err() && ready(discard(&*store, other, NOW)).is_ok());
        assert_eq!(store.value(), Some(first_record()));
    }
    assert_eq!(ready(retire(&*store, OWN, NOW)), Ok(Some(record_of(OWN))));
    assert_eq!(ready(create(&*store, OWN, WitnessRecord::default(), NOW)), Err(Problem::Retired));
    ready(create(&*store, foreign, WitnessRecord::default(), NOW)).unwrap();
    store.state().fault = Some(Fault::RejectsDeletes);
    ready(discard(&*store, foreign, NOW)).unwrap();
    assert!(store.document().is_retired);
    store.state().fault = None;
    ready(discard(&*store, foreign, NOW)).unwrap();
    assert_eq!(store.value(), None);

    let store = Memory::with(Some(b"user data".to_vec()));
    assert!(matches!(ready(create(&*store, OWN, WitnessRecord::default(), NOW)), Err(Problem::Malformed(_))));
    ready(discard(&*store, OWN, NOW)).unwrap();
    assert_eq!(store.take_requests(), "rr");
}

#[test]
fn a_probe_writes_only_the_own_record_and_leaves_its_bytes() {
    let store = Memory::with(Some(first_record()));
    let run = |identity| ready(probe(&*store, identity, std::time::Instant::now)).map(drop);
    assert_eq!((run(OWN), store.take_requests().as_str()), (Ok(()), "rw"));
    assert_eq!(run(Identity { instance: 8, ..OWN }), Err(Problem::Replaced));
    assert_eq!(store.take_requests(), "r");
    for fault in [Fault::RejectsWrites, Fault::LosesResponses] {
        store.state().fault = Some(fault);
        assert!(run(OWN).is_err(), "{fault:?}");
    }
    assert_eq!(store.value(), Some(first_record()));
}

#[test]
fn the_check_finds_each_way_to_ignore_conditions() {
    let store = Memory::with(Some(first_record()));
    assert_eq!(ready(check_conditions(&*store, OWN, NOW)), Ok(()));
    assert_eq!(Document { generation: 1, ..store.document() }, record_of(OWN));
    assert_eq!(ready(check_conditions(&*Memory::with(None), OWN, NOW)), Err(Problem::Missing));
    for (fault, reason) in [
        (Fault::RejectsWrites, "rejected all writes"),
        (Fault::DropsWrites, "did not return the last write"),
        (Fault::Races, "several writes"),
        (Fault::AcceptsVersionOfFirstRecord, "outdated version"),
        (Fault::IgnoresAbsence, "where one exists"),
        (Fault::LosesResponses, "unreachable"),
    ] {
        let store = Memory::with(Some(first_record()));
        store.state().fault = Some(fault);
        let error = ready(check_conditions(&*store, OWN, NOW)).unwrap_err().to_string();
        assert!(error.contains(reason), "{fault:?}: {error}");
    }
}
