//! One large write: its keys, how they are loaded, and its request.

use std::time::Instant;

use anyhow::{Context, bail, ensure};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::response_op::Response;
use api::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest, TxnResponse,
};
use bytes::Bytes;
use cluster_tests::{Client, eventually};
use futures_util::future::try_join_all;
use tests::SeededRng;
use tonic::{Code, Status};

/// The keys are loaded by this many clients, in transactions of at most these puts and bytes of keys.
const LOADERS: u64 = 4;
const MAX_PUTS: u64 = 2000;
const MAX_TXN_BYTES: u64 = 256 << 10;
pub(super) const MAX_TXN_OPS_FLAG: &str = "--max-txn-ops=2000";

const LEASE_SECONDS: i64 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Shape {
    /// The deletion of a range
    Range,
    /// The revocation of a lease
    Lease,
    /// A transaction with a range and a put, and with another range in a nested one
    Txn,
}

#[derive(Clone, Debug)]
pub(super) struct LargeWrite {
    /// It gives the keys a prefix of their own.
    pub(super) number: u32,
    pub(super) shape: Shape,
    pub(super) keys: u64,
    pub(super) key_bytes: u64,
}

impl LargeWrite {
    /// Its size is the memory that it would take if it were applied as a whole.
    pub(super) fn draw(number: u32, memory_bytes: u64, max_size: f64, rng: &mut SeededRng) -> LargeWrite {
        let shape = *rng.pick(&[Shape::Range, Shape::Lease, Shape::Txn]);
        let key_bytes = *rng.pick(&[12, 100, 1000, 3000]);
        let size = 0.01 * (max_size / 0.01).powf(rng.below(1001) as f64 / 1000.0);
        let bytes_per_key = 130 + 2 * key_bytes;
        let keys = ((size * memory_bytes as f64) as u64 / bytes_per_key).max(2);
        LargeWrite { number, shape, keys, key_bytes }
    }

    fn named(&self, suffix: &str) -> Bytes {
        format!("{:02}{suffix}", self.number % 100).into()
    }

    /// The keys are in the order of their positions.
    pub(super) fn key(&self, position: u64) -> Bytes {
        let mut key = format!("{:02}k{position:09}", self.number % 100).into_bytes();
        key.resize(self.key_bytes as usize, b'-');
        key.into()
    }

    /// The range of the keys that it deletes.
    pub(super) fn range(&self) -> (Bytes, Bytes) {
        (self.named("k"), self.named("l"))
    }

    pub(super) fn range_with_neighbors(&self) -> (Bytes, Bytes) {
        (self.named("a"), self.named("z"))
    }

    /// The keys of [`LargeWrite::range_with_neighbors`] after the write.
    pub(super) fn remaining_keys(&self) -> Vec<Bytes> {
        let mut keys = vec![self.named("j"), self.named("l")];
        keys.extend((self.shape == Shape::Txn).then(|| self.named("m")));
        keys
    }

    fn lease(&self) -> i64 {
        if self.shape == Shape::Lease { i64::from(self.number) + 1 } else { 0 }
    }

    pub(super) async fn load(&self, client: &Client) -> anyhow::Result<()> {
        if self.lease() != 0 {
            client.lease().lease_grant(LeaseGrantRequest { id: self.lease(), ttl: LEASE_SECONDS }).await?;
        }
        client.kv().txn(txn(["j", "l"].map(|suffix| put(self.named(suffix), 0)))).await?;

        let puts = (MAX_TXN_BYTES / self.key_bytes).min(MAX_PUTS);
        let loaders = (0..LOADERS).map(async |loader| {
            for first in (loader * puts..self.keys).step_by((LOADERS * puts) as usize) {
                let positions = first..self.keys.min(first + puts);
                let request = txn(positions.map(|position| put(self.key(position), self.lease())));
                eventually("keys are loaded", async || Ok(client.kv().txn(request.clone()).await?)).await?;
            }
            anyhow::Ok(())
        });
        try_join_all(loaders).await.map(drop)
    }

    /// If the keys exceed what a write may return, their deletion with `prev_kv` must be rejected.
    pub(super) async fn check_rejection_of_previous_values(
        &self,
        client: &Client,
        memory_bytes: u64,
    ) -> anyhow::Result<()> {
        if self.keys * self.key_bytes <= (memory_bytes / 16).max(16 << 20) {
            return Ok(());
        }
        let began = Instant::now();
        let (key, range_end) = self.range();
        let result = client.kv().delete_range(DeleteRangeRequest { key, range_end, prev_kv: true }).await;
        let error = result.err().context("a deletion with prev_kv is accepted")?;
        ensure!(error.message().contains("--response-memory-bytes"), "a deletion with prev_kv: {error}");
        println!("a deletion with prev_kv is rejected after {:.1?}", began.elapsed());
        Ok(())
    }

    /// Checks the response, if it arrives before the member's timeout.
    pub(super) async fn send(self, client: Client) -> anyhow::Result<()> {
        match self.call(&client).await {
            Ok(Some(deleted)) => ensure!(deleted as u64 == self.keys, "{deleted} keys were deleted"),
            Ok(None) => {}
            Err(error) if error.code() == Code::Unavailable && error.message().contains("timed out") => {
                println!("the write outlasts its call: {}", error.message());
            }
            Err(error) => bail!("the write has failed: {error}"),
        }
        Ok(())
    }

    /// Returns the number of deleted keys, if the response has it.
    async fn call(&self, client: &Client) -> Result<Option<i64>, Status> {
        let deletion = |key, range_end| DeleteRangeRequest { key, range_end, prev_kv: false };
        let (start, end) = self.range();
        match self.shape {
            Shape::Range => {
                Ok(Some(client.kv().delete_range(deletion(start, end)).await?.into_inner().deleted))
            }
            Shape::Lease => {
                client.lease().lease_revoke(LeaseRevokeRequest { id: self.lease() }).await.map(|_| None)
            }
            Shape::Txn => {
                let middle = self.key(self.keys / 2);
                let request = txn([
                    Request::RequestDeleteRange(deletion(start, middle.clone())),
                    put(self.named("m"), 0),
                    Request::RequestTxn(txn([Request::RequestDeleteRange(deletion(middle, end))])),
                ]);
                Ok(Some(deleted_by(client.kv().txn(request).await?.get_ref())))
            }
        }
    }
}

fn put(key: Bytes, lease: i64) -> Request {
    Request::RequestPut(PutRequest { key, value: "v".into(), lease, ..Default::default() })
}

fn txn(requests: impl IntoIterator<Item = Request>) -> TxnRequest {
    let success = requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
    TxnRequest { success, ..Default::default() }
}

fn deleted_by(response: &TxnResponse) -> i64 {
    let count = |response: &Option<Response>| match response {
        Some(Response::ResponseDeleteRange(deletion)) => deletion.deleted,
        Some(Response::ResponseTxn(nested)) => deleted_by(nested),
        _ => 0,
    };
    response.responses.iter().map(|operation| count(&operation.response)).sum()
}
