//! Bits flip in the database of a running leader, in values that it has just served. Then something copies, sends or
//! hashes those values. The leader must repair itself, and no member may end up with a wrong value.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use anyhow::{Context, ensure};
use api::etcdserverpb::{
    CompactionRequest, DefragmentRequest, HashKvRequest, PutRequest, RangeRequest, SnapshotRequest,
};
use bytes::Bytes;
use cluster_tests::{Cluster, Member, Role, eventually};
use tests::SeededRng;

use crate::program::{Members, Program, REPAIRED, close_checked};

const KEYS: usize = 200;
/// Every value contains this text, and the flip turns its digit into a 9.
const RIGHT: &[u8] = b"balance=1";
const WRONG: &[u8] = b"balance=9";

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The Graven binary
    program: Program,
}

/// What follows the flip.
#[derive(Clone, Copy, Debug)]
enum Use {
    ClientSnapshot,
    PeerSnapshot,
    Hash,
    /// A compaction that copies the values, and a defragmentation that moves them.
    Compaction,
    /// Puts that keep the value.
    Rewrite,
    Reads,
}

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    for usage in
        [Use::ClientSnapshot, Use::PeerSnapshot, Use::Hash, Use::Compaction, Use::Rewrite, Use::Reads]
    {
        // A new cluster each time, because a member repairs itself at most three times an hour.
        let flags = ["--scrub-interval=0", "--snapshot-catchup-entries=5", "--wal-segment-bytes=3276800"];
        let mut cluster = Members::of(&options.program).plan()?.flags(&flags).start().await?;
        let revision = fill(&cluster, rng).await?;
        // A stop writes all values to the file, and the restarted leader keeps no entries for a new member.
        cluster[0].terminate().await?;
        cluster.start().await?;
        cluster.move_leader(0).await?;
        let expected = values(&cluster[0]).await?;
        flip(&cluster[0], rng)?;
        exercise(&mut cluster, usage, revision, &options.program).await?;
        eventually("the member repairs itself", async || {
            let _may_be_wrong_or_fail = values(&cluster[0]).await;
            ensure!(cluster[0].log().contains(REPAIRED), "it has not found the corruption");
            Ok(())
        })
        .await?;
        cluster.converged().await?;
        for member in cluster.iter() {
            let found = eventually("a read", async || values(member).await).await?;
            ensure!(found == expected, "{usage:?}: {} has wrong values", member.name());
        }
        println!("{usage:?}: repaired, and all members have the right values");
        close_checked(cluster)?;
    }
    Ok(())
}

fn key(number: usize) -> String {
    format!("/accounts/{number:03}")
}

/// Writes the values between records that a compaction will drop. Returns the last revision.
async fn fill(cluster: &Cluster, rng: &mut SeededRng) -> anyhow::Result<i64> {
    for number in 0..KEYS {
        let padding = ".".repeat(rng.below(2000));
        cluster.put(&key(number), &format!("{}{padding}", RIGHT.escape_ascii())).await?;
        cluster.put("/obsolete", &".".repeat(40_000)).await?;
    }
    cluster.converged().await
}

async fn values(member: &Member) -> anyhow::Result<Vec<Bytes>> {
    let (key, range_end) = ("/accounts/".into(), "/accounts0".into());
    let all = RangeRequest { key, range_end, serializable: true, ..Default::default() };
    let found = member.client().kv().range(all).await?.into_inner().kvs;
    ensure!(found.len() == KEYS, "{} keys", found.len());
    Ok(found.into_iter().map(|kv| kv.value).collect())
}

/// Flips a bit in about a quarter of the values.
fn flip(member: &Member, rng: &mut SeededRng) -> anyhow::Result<()> {
    let path = member.data_dir().join("member/db");
    let (bytes, file) = (fs::read(&path)?, File::options().write(true).open(&path)?);
    let found = bytes.windows(RIGHT.len()).enumerate().filter(|(_, bytes)| *bytes == RIGHT);
    let chosen: Vec<_> = found.map(|(at, _)| at as u64).filter(|_| rng.one_in(4)).collect();
    ensure!(!chosen.is_empty(), "the values are not in the file");
    Ok(chosen.iter().try_for_each(|at| file.write_all_at(WRONG, *at))?)
}

/// The requests may fail, because the leader restarts when it finds the corruption.
async fn exercise(cluster: &mut Cluster, usage: Use, revision: i64, program: &Program) -> anyhow::Result<()> {
    let client = cluster[0].client();
    match usage {
        Use::ClientSnapshot => {
            let mut file = Vec::new();
            if let Ok(parts) = client.maintenance().snapshot(SnapshotRequest {}).await {
                let mut parts = parts.into_inner();
                while let Ok(Some(part)) = parts.message().await {
                    file.extend(part.blob);
                }
            }
            ensure!(!file.windows(WRONG.len()).any(|bytes| bytes == WRONG), "a snapshot has a wrong value");
        }
        Use::PeerSnapshot => _ = cluster.join(&program.path, Role::Learner).await?,
        Use::Hash => {
            let right = cluster[1].client().maintenance().hash_kv(HashKvRequest { revision }).await;
            let right = right.context("the hash of an intact member")?.into_inner().hash;
            let found = client.maintenance().hash_kv(HashKvRequest { revision }).await;
            ensure!(
                !found.is_ok_and(|found| found.into_inner().hash != right),
                "a hash covers a wrong value"
            );
        }
        Use::Compaction => {
            _ = client.kv().compact(CompactionRequest { revision, physical: true }).await;
            _ = client.maintenance().defragment(DefragmentRequest {}).await;
        }
        Use::Rewrite => {
            for number in 0..KEYS {
                let put = PutRequest { key: key(number).into(), ignore_value: true, ..Default::default() };
                if client.kv().put(put).await.is_err() {
                    break;
                }
            }
        }
        Use::Reads => {}
    }
    Ok(())
}
