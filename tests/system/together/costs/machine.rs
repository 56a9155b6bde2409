//! A member's state machine on the test's thread, with its background tasks and a simulated clock.

use std::path::Path as FilePath;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use api::etcdserverpb::{RangeRequest, ResponseHeader};
use bytes::{Buf, BytesMut};
use engine::{OsFile, Store, View};
use net::front::grpc::MemoryBudget;
use prost::Message;
use server::{Failure, ResponseWriter, append_range};
use state::apply::{Caller, Parts, StateMachine};
use state::kv::{Op, Operation, Path, Proposal, Step};
use state::lease::{Clock, Lessor};
use state::maintenance::{CheckpointPolicy, LONG_VIEW_THRESHOLD, Maintainer, Options};
use state::testing::flat;
use tests::twin::Request;

const MAX_ITERATIONS: usize = 100_000;

pub(super) struct Machine {
    pub(super) state: StateMachine,
}

impl Machine {
    pub(super) fn start(data_dir: &FilePath) -> Result<Machine> {
        let file = OsFile::open(&data_dir.join("member/db"))?;
        let store = Store::open(Arc::new(file), engine::Options::default())?;
        let (start, readings) = (Instant::now(), AtomicU64::new(0));
        let clock: Clock =
            Arc::new(move || start + Duration::from_micros(100 * readings.fetch_add(1, Ordering::Relaxed)));
        let checkpoints = CheckpointPolicy::default();
        let options =
            Options { checkpoints, auto_defragment: false, scrub: None, long_view: LONG_VIEW_THRESHOLD };
        let mut maintainer = Maintainer::spawn(options, Arc::clone(&clock), Arc::default())?;
        maintainer.run_inline(0);
        let parts = Parts {
            lessor: Arc::new(Lessor::new(clock, Duration::from_secs(1))),
            members: Default::default(),
            alarms: Default::default(),
            hashes: Some(Arc::default()),
            sizes: Arc::default(),
            maintainer,
            host: Arc::new(()),
        };
        Ok(Machine { state: StateMachine::new(store, parts)? })
    }

    /// Executes a request, and discards its response. A compaction runs to its end.
    pub(super) fn execute(&mut self, request: &Request) -> Result<()> {
        match request {
            Request::Range(range) | Request::RangeStream(range) => read(&self.state.view(), range),
            Request::Txn(txn) if flat(txn).is_read_only() => {
                let (view, txn) = (self.state.view(), flat(txn));
                let path = Path::of(view.contents(), &txn)?;
                path.steps().try_for_each(|step| match step {
                    Step::Run(Op::Range(range)) => read(&view, range),
                    _ => Ok(()),
                })
            }
            Request::Txn(txn) => self.apply(Operation::Txn, txn),
            Request::Put(put) => self.apply(Operation::Put, put),
            Request::DeleteRange(delete) => self.apply(Operation::DeleteRange, delete),
            Request::LeaseGrant(grant) => self.apply(Operation::LeaseGrant, grant),
            Request::LeaseRevoke(revoke) => self.apply(Operation::LeaseRevoke, revoke),
            Request::Compact(compact) => {
                self.apply(Operation::Compaction, compact)?;
                self.maintain()
            }
            Request::LeaseTimeToLive(_) | Request::LeaseLeases | Request::LeaseKeepAlive(_) => Ok(()),
            _ => bail!("the table of costs has no {}", request.name()),
        }
    }

    pub(super) fn checkpoint(&mut self) -> Result<()> {
        Ok(self.state.checkpoint_before_stop()?)
    }

    pub(super) fn defragment(&mut self) -> Result<()> {
        self.state.maintainer_mut().defragment();
        self.maintain()
    }

    fn apply(&mut self, operation: Operation, request: &impl Message) -> Result<()> {
        let (mut at, body) = (self.state.last_applied(), request.encode_to_vec());
        at.index += 1;
        let mut entry = Proposal::wrap(at.index, operation, &body);
        let (mut arena, budget) = (BytesMut::new(), MemoryBudget::default());
        let mut writer = ResponseWriter::new(&mut arena, ResponseHeader::default(), &budget);
        let (_, result) =
            self.state.apply(at, entry.copy_to_bytes(entry.remaining()), Caller::Request, &mut writer)?;
        self.publish()?;
        allow_rejection(result.map(drop).map_err(Failure::from))
    }

    /// Also reads the changes, as a member with watchers does.
    fn publish(&mut self) -> Result<()> {
        if let (_, Some(changes)) = self.state.publish_batch()? {
            changes.read()?;
        }
        Ok(())
    }

    /// Runs until no work is left and no write is in progress.
    fn maintain(&mut self) -> Result<()> {
        let mut idle = 0;
        for _ in 0..MAX_ITERATIONS {
            let is_busy = self.state.run_maintenance(|_| false)?.log.again_soon
                || self.state.is_compacting()
                || self.state.maintainer().is_defragmenting();
            self.publish()?;
            // This machine has no log.
            if self.state.maintainer_mut().take_log_erasure_request() {
                self.state.maintainer_mut().log_erased(Ok(()));
            }
            idle = if is_busy { 0 } else { idle + 1 };
            if idle == 3 {
                return Ok(());
            }
        }
        bail!("the maintenance does not end")
    }
}

fn read(view: &View, range: &RangeRequest) -> Result<()> {
    allow_rejection(append_range(view.contents(), range, &ResponseHeader::default(), &mut BytesMut::new()))
}

fn allow_rejection(result: Result<(), Failure>) -> Result<()> {
    match result {
        Ok(()) | Err(Failure::Rejected(_)) => Ok(()),
        Err(Failure::Storage(error)) => Err(error.into()),
    }
}
