//! One kind of failure at a time, and the time to recover from it.

pub(crate) mod bit_flips;
pub(crate) mod catch_up;
pub(crate) mod corruption;
pub(crate) mod expiry;
pub(crate) mod failover;
pub(crate) mod flapping;
pub(crate) mod pause;

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use bytes::Bytes;
use cluster_tests::{Cluster, eventually};
use futures_util::future::try_join_all;
use tests::SeededRng;

const WRITERS: usize = 32;
const MIB: usize = 1 << 20;
/// With this size, one GiB is more entries than any leader retains.
const TXN_BYTES: usize = 64 << 10;
const TXN_PUTS: usize = 128;

/// Writes `mib` MiB of incompressible values under new keys.
async fn fill(cluster: &Cluster, rng: &mut SeededRng, mib: usize, value_bytes: usize) -> anyhow::Result<()> {
    // Larger than a compressor's window.
    let noise = Bytes::from(rng.bytes(mib.clamp(2, 64) * MIB));
    let client = cluster[cluster.leader().await?].client();
    let put = |n: usize| {
        let at = n * value_bytes % (noise.len() - value_bytes);
        let (key, value) = (format!("/fill/{n:09}").into(), noise.slice(at..at + value_bytes));
        RequestOp { request: Some(Request::RequestPut(PutRequest { key, value, ..Default::default() })) }
    };
    let (keys, each) = (mib * MIB / value_bytes, (TXN_BYTES / value_bytes).clamp(1, TXN_PUTS));
    let writers = (0..WRITERS).map(async |writer| {
        for first in (writer * each..keys).step_by(WRITERS * each) {
            let txn = TxnRequest {
                success: (first..keys.min(first + each)).map(put).collect(),
                ..Default::default()
            };
            eventually("a write", async || Ok(client.kv().txn(txn.clone()).await?)).await?;
        }
        anyhow::Ok(())
    });
    try_join_all(writers).await.map(drop)
}
