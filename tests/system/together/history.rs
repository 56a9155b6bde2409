//! The whole history of a member, read with a range and a watch.

use anyhow::{Context, Result, bail, ensure};
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{
    LeaseLeasesRequest, LeaseTimeToLiveRequest, RangeRequest, WatchCreateRequest, WatchRequest,
};
use api::mvccpb::KeyValue;
use harness::test_support::TIMEOUT;
use tests::twin::{Request, difference};
use tonic::codegen::tokio_stream;

use super::quota;
use super::run::{Run, block_on};

/// The versions of all keys from revision `from` to the current one, `to`. `None` if they are compacted.
fn changes(run: &Run, from: i64, to: i64) -> Result<Option<Vec<KeyValue>>> {
    let (key, range_end) = ("\0".into(), "\0".into());
    let create = WatchCreateRequest { key, range_end, start_revision: from, ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let read = async {
        let mut responses = run.clients().watch.watch(tokio_stream::once(request)).await?.into_inner();
        let mut changes = Vec::<KeyValue>::new();
        while changes.last().map_or(from - 1, |kv| kv.mod_revision) < to {
            let response = responses.message().await?.context("the watch has ended")?;
            if response.compact_revision > 0 {
                return Ok(None);
            }
            changes.extend(response.events.into_iter().flat_map(|event| event.kv));
        }
        Ok(Some(changes))
    };
    block_on(async { tokio::time::timeout(TIMEOUT, read).await? })
}

/// Fills the empty model from a member at `revision`.
pub(crate) fn import(run: &mut Run, revision: i64) -> Result<()> {
    let oldest = run.model.compacted.max(1);
    let all =
        RangeRequest { key: "\0".into(), range_end: "\0".into(), revision: oldest, ..Default::default() };
    let kvs = block_on(run.clients().kv.range(all))?.into_inner().kvs;
    let changes = changes(run, oldest + 1, revision)?.context("the history is compacted")?;
    kvs.into_iter().chain(changes).for_each(|kv| run.model.record(kv));
    let mut client = run.clients().lease;
    for lease in block_on(client.lease_leases(LeaseLeasesRequest {}))?.into_inner().leases {
        let found =
            block_on(client.lease_time_to_live(LeaseTimeToLiveRequest { id: lease.id, keys: false }))?;
        run.model.leases.insert(lease.id, found.get_ref().granted_ttl);
    }
    Ok(())
}

/// Compares the leases, the keys at the oldest revision, and all later changes with the model.
pub(crate) fn compare(run: &mut Run) -> Result<()> {
    run.send(&Request::LeaseLeases)?;
    let (oldest, mut found) = loop {
        let (compacted, oldest) = (run.model.compacted, run.model.compacted.max(1));
        let (key, range_end) = ("\0".into(), "\0".into());
        run.send(&Request::Range(RangeRequest { key, range_end, revision: oldest, ..Default::default() }))?;
        if let Some(found) = changes(run, oldest + 1, run.model.revision)? {
            break (oldest, found);
        }
        quota::follow_compactions(run)?;
        ensure!(run.model.compacted > compacted, "the history after {oldest} is compacted");
    };
    // The model does not keep the order within a revision.
    found.sort_by(|a, b| (&a.key, a.mod_revision).cmp(&(&b.key, b.mod_revision)));
    let expected: Vec<_> = run.model.kept(oldest).filter(|kv| kv.mod_revision > oldest).cloned().collect();
    match difference(&expected, &found) {
        Some(difference) => bail!("a watch (subject) differs from the model (reference):\n{difference}"),
        None => Ok(()),
    }
}
