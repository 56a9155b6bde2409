//! Proposals applied while their entry is still being written: no response is sent until it is durable.

use std::io;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use fake_disk::{Hooked, Operation};
use replication::{Error, NoPeers};

use crate::support::{self, Callers, Journal, Recorder, TIMEOUT, config};

/// Large enough to be applied early.
const INVISIBLE: &[u8] = &[b'h'; 5000];

/// Equally large, but with immediately visible effects.
const VISIBLE: &[u8] = &{
    let (mut bytes, prefix) = ([b'.'; 5000], support::VISIBLE);
    let mut at = 0;
    while at < prefix.len() {
        bytes[at] = prefix[at];
        at += 1;
    }
    bytes
};

/// Lets the test hold a write: it reports that the driver is waiting, and receives the write's result.
struct WriteGate {
    waits: Sender<()>,
    results: Receiver<io::Result<()>>,
}

struct Member {
    driver: replication::Driver<Recorder>,
    journal: Arc<Mutex<Journal>>,
    gate: Arc<Mutex<Option<WriteGate>>>,
    waits: Receiver<()>,
    results: Sender<io::Result<()>>,
    callers: Callers,
    _dir: tempfile::TempDir,
}

impl Member {
    /// Starts a leader whose later writes wait for the test.
    fn start() -> Member {
        let dir = tempfile::tempdir().unwrap();
        let gate = Arc::<Mutex<Option<WriteGate>>>::default();
        let installed = Arc::clone(&gate);
        let mut io = Hooked::new(move |operation| match operation {
            Operation::WriteDurable => installed.lock().unwrap().as_ref().map_or(Ok(()), |gate| {
                gate.waits.send(()).unwrap();
                gate.results.recv_timeout(TIMEOUT).unwrap()
            }),
            _ => Ok(()),
        });
        io.async_writes = true;
        let (mut state, journal) = Recorder::new();
        state.applies_early = true;
        let mut config = config(dir.path(), 1);
        config.tick = Duration::from_secs(3600);
        let driver = replication::start(config, Arc::new(io), state, Box::new(NoPeers)).unwrap();
        let callers = Callers::new();
        let (wait_sender, waits) = channel();
        let (results, result_receiver) = channel();
        let member = Member { driver, journal, gate, waits, results, callers, _dir: dir };
        member.propose(0, b"first");
        assert_eq!(member.callers.next().0, 0);
        *member.gate.lock().unwrap() = Some(WriteGate { waits: wait_sender, results: result_receiver });
        member
    }

    fn propose(&self, caller: u64, data: &'static [u8]) {
        self.callers.propose(&self.driver, caller, data);
    }

    /// The proposals applied while the write is held. With spare cores, another thread applies them.
    fn applied_during_write(&self) -> Vec<Bytes> {
        self.waits.recv_timeout(TIMEOUT).unwrap();
        support::wait_until(|| support::proposals(&self.journal).len() > 1);
        assert_eq!(self.callers.responses.try_recv(), Err(TryRecvError::Empty));
        support::proposals(&self.journal)
    }

    fn published_batches(&self) -> usize {
        self.journal.lock().unwrap().progress.len()
    }
}

#[test]
fn an_entry_applied_early_gets_its_response_once_it_is_durable() {
    let member = Member::start();
    let published_batches = member.published_batches();
    member.propose(1, INVISIBLE);
    assert_eq!(member.applied_during_write(), [&b"first"[..], INVISIBLE]);
    assert_eq!(member.published_batches(), published_batches);
    member.results.send(Ok(())).unwrap();
    assert_eq!(member.callers.next().0, 1);

    // This proposal is not applied until its write completes.
    member.propose(2, VISIBLE);
    assert_eq!(member.applied_during_write(), [&b"first"[..], INVISIBLE]);
    member.results.send(Ok(())).unwrap();
    assert_eq!(member.callers.next().0, 2);
    let applied = support::proposals(&member.journal);
    assert_eq!(applied, [&b"first"[..], INVISIBLE, VISIBLE], "each once");
    *member.gate.lock().unwrap() = None;
    member.driver.stop().unwrap();
}

#[test]
fn an_entry_applied_early_gets_no_response_if_its_write_fails() {
    let member = Member::start();
    let published_batches = member.published_batches();
    member.propose(1, INVISIBLE);
    assert_eq!(member.applied_during_write(), [&b"first"[..], INVISIBLE]);
    member.results.send(Err(io::Error::from_raw_os_error(5))).unwrap();
    let Err(error) = member.driver.stop() else { panic!("the log has failed") };
    assert!(matches!(error, Error::Wal(_)), "{error}");
    let journal = member.journal.lock().unwrap();
    assert!(journal.failed.is_some());
    assert_eq!((journal.progress.len(), journal.responses_after_failure), (published_batches, 0));
    assert_eq!(member.callers.responses.try_recv(), Err(TryRecvError::Empty));
}
