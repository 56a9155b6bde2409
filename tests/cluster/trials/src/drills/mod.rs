//! One kind of trouble at a time, and how long it takes to get over it.

pub(crate) mod catch_up;
pub(crate) mod damage;
pub(crate) mod failover;
pub(crate) mod pause;

use api::etcdserverpb::PutRequest;
use bytes::Bytes;
use cluster_tests::{Cluster, eventually};
use futures_util::future::try_join_all;
use tests::Dice;

const WRITERS: usize = 32;
const MIB: usize = 1 << 20;

/// Puts so many MiB under new keys, in values that do not compress.
async fn fill(cluster: &Cluster, dice: &mut Dice, mib: usize, value_bytes: usize) -> anyhow::Result<()> {
    // More than a compressor looks back.
    let noise = Bytes::from(dice.bytes(mib.clamp(2, 64) * MIB));
    let client = cluster[cluster.leader().await?].client();
    let writers = (0..WRITERS).map(async |writer| {
        for n in (writer..mib * MIB / value_bytes).step_by(WRITERS) {
            let at = n * value_bytes % (noise.len() - value_bytes);
            let put = PutRequest {
                key: format!("/fill/{n:09}").into(),
                value: noise.slice(at..at + value_bytes),
                ..Default::default()
            };
            eventually("a put", async || Ok(client.kv().put(put.clone()).await?)).await?;
        }
        anyhow::Ok(())
    });
    try_join_all(writers).await.map(drop)
}
