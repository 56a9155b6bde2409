//! Clients of one member that write, read and renew a lease without retries, and record what they see.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use api::etcdserverpb::{LeaseGrantRequest, PutRequest};
use cluster_tests::{Client, Member};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::Status;

use crate::traffic::TTL;

const WRITERS: usize = 3;
/// Between the calls of one client. It leaves the cores to the members.
const PAUSE: Duration = Duration::from_millis(3);

/// The clients stop when this is dropped.
pub(crate) struct Clients {
    shared: Rc<Shared>,
    tasks: JoinSet<anyhow::Result<()>>,
}

/// What the clients saw.
#[derive(Default)]
pub(crate) struct Observed {
    /// When each write was acknowledged.
    pub(crate) writes: Vec<Instant>,
    pub(crate) errors: Vec<Status>,
}

#[derive(Default)]
struct Shared {
    observed: RefCell<Observed>,
    stopping: Cell<bool>,
}

impl Clients {
    pub(crate) async fn start(member: &Member) -> anyhow::Result<Self> {
        let (client, shared, mut tasks) = (member.client(), Rc::<Shared>::default(), JoinSet::new());
        let lease = client.lease().lease_grant(LeaseGrantRequest { ttl: TTL, id: 0 }).await?.into_inner().id;
        for writer in 0..WRITERS {
            // The ID of the lease makes the key a new one.
            tasks.spawn_local(write(client.clone(), format!("{lease:x}/{writer}"), shared.clone()));
        }
        tasks.spawn_local(read(client.clone(), shared.clone()));
        tasks.spawn_local(renew(client, lease, shared.clone()));
        Ok(Self { shared, tasks })
    }

    /// The number of acknowledged writes so far.
    pub(crate) fn writes(&self) -> usize {
        self.shared.observed.borrow().writes.len()
    }

    /// Waits for the calls in flight. Fails if a write was lost or doubled, or the lease ended.
    pub(crate) async fn finish(self) -> anyhow::Result<Observed> {
        self.shared.stopping.set(true);
        self.tasks.join_all().await.into_iter().collect::<anyhow::Result<()>>()?;
        Ok(self.shared.observed.take())
    }
}

impl Shared {
    async fn next_call(&self, pause: Duration) -> bool {
        sleep(pause).await;
        !self.stopping.get()
    }

    fn record<T>(&self, result: Result<T, Status>) -> Option<T> {
        result.map_err(|status| self.observed.borrow_mut().errors.push(status)).ok()
    }
}

async fn write(client: Client, key: String, shared: Rc<Shared>) -> anyhow::Result<()> {
    let request = PutRequest { key: key.into(), prev_kv: true, ..Default::default() };
    // Unknown after an error, because the put may still be applied.
    let mut version = Some(0);
    while shared.next_call(PAUSE).await {
        let Some(response) = shared.record(client.kv().put(request.clone()).await) else {
            version = None;
            continue;
        };
        shared.observed.borrow_mut().writes.push(Instant::now());
        let found = response.into_inner().prev_kv.map_or(0, |previous| previous.version);
        ensure!(
            version.is_none_or(|puts| puts == found),
            "VIOLATION: version {found} after {version:?} puts"
        );
        version = version.map(|puts| puts + 1);
    }
    Ok(())
}

async fn read(client: Client, shared: Rc<Shared>) -> anyhow::Result<()> {
    while shared.next_call(PAUSE).await {
        shared.record(client.get("nothing").await);
    }
    Ok(())
}

async fn renew(client: Client, lease: i64, shared: Rc<Shared>) -> anyhow::Result<()> {
    let mut has_failed = false;
    while shared.next_call(10 * PAUSE).await {
        match shared.record(client.keep_alive(lease).await) {
            Some(ttl) => ensure!(ttl > 0 || has_failed, "VIOLATION: a lease that was kept alive has ended"),
            None => has_failed = true,
        }
    }
    Ok(())
}
