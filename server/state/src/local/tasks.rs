//! The thread `graven-leases`: lease expiry, lease checkpoints, auto-compaction and the check of the directory.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use api::etcdserverpb::CompactionRequest;
use prost::Message;

use super::failures::io_error;
use super::leases::Leases;
use super::propose::Proposals;
use super::request::EncodedRequest;
use super::{Error, Options};
use crate::compaction::Compactor;
use crate::data_dir::DataDir;
use crate::kv::Operation;
use crate::lease::{RevocationPacer, checkpoint_interval};

/// The interval between two groups of revocations while more leases wait.
const PACE_INTERVAL: Duration = Duration::from_millis(1);

struct Tasks {
    proposals: Arc<Proposals>,
    leases: Arc<Leases>,
    pacer: RevocationPacer,
    last_checkpoint: Instant,
    compactor: Option<Compactor>,
}

/// The thread ends when the member is closed or poisoned.
pub(super) fn start(
    proposals: &Arc<Proposals>,
    leases: &Arc<Leases>,
    data_dir: &Arc<DataDir>,
    options: &Options,
) -> io::Result<JoinHandle<()>> {
    data_dir.check()?;
    let data_dir = Arc::clone(data_dir);
    let (now, revision, tick) =
        (leases.lessor.now(), proposals.shared.reader.view().revision(), options.tick);
    let mut tasks = Tasks {
        proposals: Arc::clone(proposals),
        leases: Arc::clone(leases),
        pacer: RevocationPacer::default(),
        last_checkpoint: now,
        compactor: Compactor::new(options.auto_compaction, now, revision),
    };
    thread::Builder::new().name("graven-leases".into()).spawn(move || {
        let mut pause = tick;
        while tasks.proposals.shared.sleep(pause).is_ok() {
            if let Err(error) = data_dir.check() {
                let shared = &tasks.proposals.shared;
                shared.poison(io_error(&shared.paths.dir)(error));
                return;
            }
            pause = if tasks.leases.revoke_expired(&mut tasks.pacer) { PACE_INTERVAL } else { tick };
            let now = tasks.leases.lessor.now();
            tasks.checkpoint_leases(now);
            tasks.compact(now);
        }
    })
}

impl Tasks {
    fn checkpoint_leases(&mut self, now: Instant) {
        if now < self.last_checkpoint + checkpoint_interval(self.leases.lessor.count()) {
            return;
        }
        self.last_checkpoint = now;
        if let Err(error) = self.leases.checkpoint() {
            tracing::debug!(%error, "failed to checkpoint leases");
        }
    }

    fn compact(&mut self, now: Instant) {
        let Some(compactor) = &mut self.compactor else { return };
        let revision = || self.proposals.shared.reader.view().revision();
        let Some(at) = compactor.check(now, revision(), true) else { return };
        let outcome = match compact(&self.proposals, at) {
            Ok(()) | Err(Error::Compacted) => Ok(()),
            Err(error) => Err(error.to_status()),
        };
        compactor.ended(self.leases.lessor.now(), revision(), &outcome);
    }
}

pub(super) fn compact(proposals: &Proposals, revision: i64) -> Result<(), Error> {
    let request = CompactionRequest { revision, physical: false }.encode_to_vec();
    proposals.propose(EncodedRequest::new(Operation::Compaction, &request)).map(drop)
}
