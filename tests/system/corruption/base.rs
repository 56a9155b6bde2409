//! The valid data directories that the cases corrupt. The real server creates them, small but with every kind of
//! content.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RequestOp, TxnRequest,
};
use harness::test_support::{Process, member_command, memory_dir, with_memory_limit};
use tempfile::TempDir;
use tests::Clients;

use super::Origin;
use super::served_state::ServedState;

/// Small segments, so that there are several.
const FLAGS: [&str; 6] =
    ["--max-request-bytes", "65536", "--wal-segment-bytes", "262144", "--snapshot-count", "1000000"];

/// Frequent checkpoints. Each releases the WAL before it.
const CHECKPOINTS: [&str; 2] = ["--checkpoint-bytes", "49152"];

/// A data directory, and the state that a server must serve from it.
pub(crate) struct Base {
    pub(crate) data: PathBuf,
    pub(crate) served_state: ServedState,
    /// A copy of its database from halfway through the load.
    pub(crate) earlier: Vec<u8>,
}

pub(crate) struct Bases {
    _dir: TempDir,
    whole: Base,
    released: Base,
    /// A directory of another cluster.
    pub(crate) other: Base,
}

impl Bases {
    pub(crate) fn make() -> anyhow::Result<Bases> {
        let dir = memory_dir();
        let make = |name: &str, steps, token| {
            make(&dir.path().join(name), steps, token).with_context(|| name.to_owned())
        };
        // Twenty steps and their checkpoints fit into the first segment, so it is not released.
        let whole = make("whole", 20, "one")?;
        let released = make("released", 150, "one")?;
        let other = make("other", 20, "another")?;
        Ok(Bases { _dir: dir, whole, released, other })
    }

    pub(crate) fn of(&self, from: Origin) -> &Base {
        match from {
            Origin::FullWal => &self.whole,
            Origin::ReleasedWal => &self.released,
        }
    }
}

impl Base {
    /// One directory with a complete WAL.
    pub(crate) fn make(data: &Path) -> anyhow::Result<Base> {
        make(data, 20, "one")
    }
}

/// Starts a member with the flags that all these directories need.
pub(crate) fn start(wrapper: &[String], data: &Path, flags: &[&str]) -> Process {
    Process::start(with_memory_limit(wrapper, member_command(data).args(FLAGS).args(flags)))
}

/// Runs `steps` with checkpoints and then more without, so that the database lags behind a WAL of several segments.
fn make(data: &Path, steps: i64, token: &str) -> anyhow::Result<Base> {
    let flags = ["--initial-cluster-token", token];
    let (server, endpoint) = serve(data, &[flags, CHECKPOINTS].concat())?;
    run(load(&endpoint, 0, steps))?;
    ensure!(server.terminate()?.code().is_none_or(|code| code == 0), "the server did not stop cleanly");
    let earlier = fs::read(data.join("member/db"))?;
    let (server, endpoint) = serve(data, &flags)?;
    run(load(&endpoint, 1, 150))?;
    let served_state = run(ServedState::of(&endpoint))?;
    server.terminate()?;
    let log = server.log();
    if log.split("closing etcd server").next().is_some_and(|running| running.contains("saved snapshot")) {
        // The load has paused for seconds, and the checkpoint of the idle member has released the WAL.
        fs::remove_dir_all(data)?;
        return make(data, steps, token);
    }
    // Undo the checkpoint of the stop, which releases nothing.
    fs::write(data.join("member/db"), &earlier)?;
    Ok(Base { data: data.to_owned(), served_state, earlier })
}

/// Runs a future on its own runtime, so that its connections are closed on return.
pub(crate) fn run<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}

fn serve(data: &Path, flags: &[&str]) -> anyhow::Result<(Process, String)> {
    let mut member = start(&[], data, flags);
    let address = member.find_address()?.with_context(|| format!("the server exited: {}", member.log()))?;
    Ok((member, address.to_string()))
}

/// Puts of all sizes, txns, leases, deletes and a compaction: about 8 KB per step.
async fn load(endpoint: &str, half: i64, steps: i64) -> anyhow::Result<()> {
    let mut clients = Clients::connect(endpoint).await?;
    clients.lease.lease_grant(LeaseGrantRequest { ttl: 100_000, id: 77 + half }).await?;
    let mut revision = 0;
    for step in 0..steps {
        let key = format!("key/{:03}", step * 7 % 60);
        let size = usize::try_from([40, 300, 1500, 9000, 30_000][(step % 5) as usize])?;
        let put = |key: &str| PutRequest {
            key: key.to_owned().into(),
            value: format!("{half}.{step} ").repeat(size / 5).into(),
            lease: if step % 9 == 0 { 77 + half } else { 0 },
            ..Default::default()
        };
        let header = if step % 11 == 0 {
            let puts = [put(&key), put(&format!("{key}/second"))];
            let success = puts.map(|put| RequestOp { request: Some(Op::RequestPut(put)) }).to_vec();
            clients.kv.txn(TxnRequest { success, ..Default::default() }).await?.into_inner().header
        } else if step % 13 == 0 {
            let request = DeleteRangeRequest { key: key.into(), ..Default::default() };
            clients.kv.delete_range(request).await?.into_inner().header
        } else {
            clients.kv.put(put(&key)).await?.into_inner().header
        };
        revision = header.context("a header")?.revision;
        // Not in the half that is only in the WAL. Replaying a compaction drops records without reading them, so the
        // server would miss corruption in them that `check` reports.
        if half == 0 && step == 100 {
            let compaction = CompactionRequest { revision: revision - 30, physical: true };
            clients.kv.compact(compaction).await?;
        }
    }
    ensure!(revision > steps * 3 / 4, "too few writes were applied");
    Ok(())
}

/// Copies a directory tree with its file modes.
pub(crate) fn copy(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        match entry.file_type()?.is_dir() {
            true => copy(&entry.path(), &target)?,
            false => _ = fs::copy(entry.path(), target)?,
        }
    }
    fs::set_permissions(to, fs::Permissions::from_mode(0o700))
}
