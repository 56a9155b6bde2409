//! Tests of the history that apply keeps for watchers after a compaction.

use std::sync::{Arc, Mutex};

use api::etcdserverpb::{CompactionRequest, PutResponse};
use engine::{Change, OsFile};
use prost::Message;
use replication::Maintain;
use state::kv::Operation;
use state::maintenance::CheckpointPolicy;

use super::ChangeSink;
use super::test_fixture::Fixture;
use super::tests::put;
use crate::limits::UNREAD_RESPONSE_TIMEOUT;
use crate::watch::{ChangedKeys, Compaction};

type Posted = Arc<Mutex<Vec<Arc<Compaction>>>>;

impl ChangeSink for Posted {
    fn publish(&self, _: &mut Vec<Change>) {}

    fn installed(&self, _: i64, _: ChangedKeys) {}

    fn compacted(&self, compaction: &Arc<Compaction>) {
        self.lock().unwrap().push(Arc::clone(compaction));
    }
}

#[test]
fn the_history_before_a_compaction_lasts_while_a_stream_uses_it() {
    let (dir, posted) = (tempfile::tempdir().unwrap(), Posted::default());
    let file = Arc::new(OsFile::open(&dir.path().join("db")).unwrap());
    let mut fixture =
        Fixture::with_sink(file, dir, CheckpointPolicy::default(), |_, _| Box::new(posted.clone()));
    fixture.done::<PutResponse>(Operation::Put, &put("a", "2"));
    // A follower may get a compaction in one batch with the writes that it removes.
    for value in ["3", "4"] {
        fixture.apply(Operation::Put, &put("a", value).encode_to_vec(), None);
    }
    let compaction = CompactionRequest { revision: 4, physical: false };
    fixture.apply(Operation::Compaction, &compaction.encode_to_vec(), None);
    fixture.end_batch();
    fixture.done::<PutResponse>(Operation::Put, &put("a", "5"));
    fixture.maintain_until(|fixture| !fixture.machine.store().compaction_pending());

    let [compaction] = &posted.lock().unwrap().clone()[..] else { panic!("one compaction is posted") };
    let first_change = |revision| {
        let view = compaction.view_with(revision)?;
        view.changes(revision).try_next().unwrap().map(|change| change.revision.main)
    };
    assert_eq!([2, 3, 4, 5].map(first_change), [Some(2), Some(3), Some(4), None]);
    compaction.mark_used();
    for expected in [Some(2), None] {
        fixture.pass(UNREAD_RESPONSE_TIMEOUT);
        fixture.machine.run_maintenance();
        assert_eq!(first_change(2), expected);
    }
}
