//! Clients that each put one key after the other, on a connection of their own.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;
use cluster_tests::{Client, Member, eventually};
use harness::test_support::until;
use tokio::task::JoinSet;

use crate::cluster::metrics::counter;

/// More than the calls after which a single client's writes run inline.
const WARM_UP_PUTS: usize = 40;
/// Small enough for an inline write, and large enough to start a checkpoint soon.
const VALUE_BYTES: usize = 12_000;
/// Limits the CPU time of a case.
const PAUSE: Duration = Duration::from_millis(10);

/// Dropping this stops them.
pub(super) struct Writers {
    clients: Vec<Client>,
    /// The successful puts of each.
    counts: Vec<Arc<AtomicU64>>,
    tasks: JoinSet<()>,
}

impl Writers {
    pub(super) async fn connect(member: &Member, count: usize) -> Result<Writers> {
        let clients = Vec::from_iter((0..count).map(|_| member.client()));
        for client in &clients {
            eventually("a first put", async || Ok(client.put("first", "").await?)).await?;
        }
        Ok(Writers { clients, counts: Vec::new(), tasks: JoinSet::new() })
    }

    /// Afterward the first writer's puts run inline, if it is the member's only connection.
    pub(super) async fn warm_up(&self) {
        for _ in 0..WARM_UP_PUTS {
            // A planted fault may break the connection.
            _ = self.clients[0].put("first", "").await;
        }
    }

    /// Reads the metrics, so that the writer needs another warm-up.
    pub(super) async fn wait_for_inline_put(&self, member: &Member) -> Result<()> {
        until("a put has run inline", async || {
            self.warm_up().await;
            Ok(counter(member, "graven_loop_turns_total")? > 0)
        })
        .await
    }

    pub(super) fn start(&mut self) {
        for (number, client) in self.clients.iter().cloned().enumerate() {
            let count = Arc::new(AtomicU64::new(0));
            self.counts.push(count.clone());
            self.tasks.spawn(async move {
                let value = "v".repeat(VALUE_BYTES);
                for round in 0..u64::MAX {
                    if client.put(&format!("{number}/{round}"), &value).await.is_ok() {
                        count.fetch_add(1, Ordering::Relaxed);
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            });
        }
    }

    pub(super) fn clients(&self) -> &[Client] {
        &self.clients
    }

    /// Waits until each has completed several more puts.
    pub(super) async fn wait_for_progress(&self) -> Result<()> {
        for count in &self.counts {
            let goal = count.load(Ordering::Relaxed) + 5;
            until("a writer goes on", async || Ok(count.load(Ordering::Relaxed) >= goal)).await?;
        }
        Ok(())
    }
}

/// Puts large values while the result lives, so that the memory for changes is soon full.
pub(super) fn fill_memory(client: Client) -> JoinSet<()> {
    let mut task = JoinSet::new();
    task.spawn(async move {
        let value = "v".repeat(1 << 20);
        for round in 0..u64::MAX {
            _ = client.put(&format!("large/{round}"), &value).await;
            tokio::time::sleep(PAUSE).await;
        }
    });
    task
}
