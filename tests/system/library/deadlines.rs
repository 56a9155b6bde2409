//! A server shows the library's deadlines as leases with the time that they have left.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use api::etcdserverpb::{LeaseTimeToLiveRequest, RangeRequest};
use cluster_tests::{Client, Plan, Role};
use graven::{Batch, KeyRange, Options, Store};
use harness::test_support::{Server, TestCommand as _, server_binary};
use state::lease::{ClockReading, StoredLease};

use super::directory::{DAY, publish_peer_url};

/// Opens a store two days ago, before a restart of the machine.
pub(super) fn two_days_ago() -> Options {
    Options::new().member_options(|options| {
        let now = Arc::clone(&options.wall_clock);
        options.wall_clock = Arc::new(move || now() - 2 * DAY);
        options.boot_id = 0;
    })
}

pub(super) fn put_tokens(store: &Store) -> Result<()> {
    store.put_with_ttl("token", "", 3 * DAY)?;
    store.put_with_ttl("expired", "", DAY)?;
    Ok(())
}

/// Two days after [`put_tokens`].
pub(super) async fn check_tokens(client: &Client) -> Result<()> {
    ensure!(client.get("expired").await?.is_none());
    let token = client.kv().range(RangeRequest { key: "token".into(), ..Default::default() }).await?;
    let request = LeaseTimeToLiveRequest { id: token.into_inner().kvs[0].lease, keys: true };
    let lease = client.lease().lease_time_to_live(request).await?.into_inner();
    let day_seconds = DAY.as_secs().cast_signed();
    assert_eq!((&lease.keys[..], lease.granted_ttl), (&["token".into()][..], 3 * day_seconds));
    ensure!(lease.ttl.abs_diff(day_seconds) < 3600, "{lease:?}");
    Ok(())
}

fn open_database(dir: &Path) -> Result<engine::Store> {
    let file = engine::OsFile::open(&base::files::database(dir))?;
    Ok(engine::Store::open(Arc::new(file), engine::Options::default())?)
}

/// Stores the deadlines of a closed store as 0.6.0 does.
fn use_earlier_records(dir: &Path) -> Result<()> {
    let mut store = open_database(dir)?;
    let reading = ClockReading::stored(store.contents())?.unwrap();
    StoredLease::for_each(store.reader().view().contents(), |lease| {
        let (old_clock_id, old_deadline_micros) = (reading.clock_id, lease.deadline_micros);
        StoredLease { old_clock_id, old_deadline_micros, ..lease.without_deadline(lease.ttl) }
            .replace(&lease, &mut store)
    })?;
    ClockReading { continues: false, has_all_deadlines: false, ..reading }.store(&mut store)?;
    Ok(store.checkpoint_now()?)
}

#[tokio::test]
async fn the_time_counts_for_which_the_store_of_any_release_was_closed() -> Result<()> {
    for is_earlier_release in [false, true] {
        let mut server = Server::start_prepared(server_binary(), &[], |dir| {
            put_tokens(&two_days_ago().open(dir)?)?;
            if is_earlier_release { use_earlier_records(dir) } else { Ok(()) }
        })?;
        check_tokens(&Client::at(server.endpoint().parse()?)).await?;
        server.kill()?;
        server.restart()?;
        check_tokens(&Client::at(server.endpoint().parse()?)).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_key_that_only_a_read_has_called_expired_stays_so_with_a_clock_that_is_behind() -> Result<()> {
    let server = Server::start_prepared(server_binary(), &[], |dir| {
        let days_ahead = Arc::new(AtomicU32::new(0));
        let options = Options::new().member_options(|options| {
            let days_ahead = Arc::clone(&days_ahead);
            options.boot_clock = Arc::new(move || days_ahead.load(Ordering::SeqCst) * DAY);
            options.boot_id = 1;
        });
        put_tokens(&options.open(dir)?)?;

        // Only the file of the reads survives from this run, as after a power cut.
        let copy = tempfile::tempdir()?;
        let store = copy.path().join("store");
        ensure!(Command::for_test("cp").arg("-a").args([dir, &store]).status()?.success());
        let opened = options.open(&store)?;
        let _holds_the_log = opened.begin_exclusive()?;
        days_ahead.store(2, Ordering::SeqCst);
        ensure!(opened.get("expired")?.is_none());
        std::fs::copy(store.join("member/lease-clock"), dir.join("member/lease-clock"))?;
        Ok(())
    })?;
    check_tokens(&Client::at(server.endpoint().parse()?)).await
}

#[tokio::test]
async fn many_deadlines_take_many_short_entries() -> Result<()> {
    const LEASES: u32 = 20_000;
    let mut last_index = 0;
    let server = Server::start_prepared(server_binary(), &[], |dir| {
        let store = two_days_ago().open(dir)?;
        let mut batch = Batch::new();
        for number in 0..LEASES {
            batch.put_with_ttl(format!("many/{number}"), "", 9 * DAY + Duration::from_millis(number.into()));
        }
        store.write(&batch)?;
        store.put_with_ttl("token", "", 3 * DAY)?;
        store.close()?;
        last_index = open_database(dir)?.applied().index;
        Ok(())
    })?;
    let client = Client::at(server.endpoint().parse()?);
    check_tokens(&client).await?;
    ensure!(client.status().await?.raft_index > last_index + u64::from(LEASES) / 1000);
    server.kill()?;

    let store = Store::open(server.data_dir())?;
    let leases = store.leases()?;
    assert_eq!(leases.len(), LEASES as usize + 1);
    for lease in leases {
        ensure!(store.time_to_live(lease)? < 8 * DAY);
    }
    Ok(())
}

/// A peer of 0.6.0 would reject the entries with a feed's changes, and miss the deadlines in the others.
#[tokio::test]
async fn a_new_peer_gets_a_snapshot_instead_of_the_entries_of_the_library() -> Result<()> {
    let mut cluster = Plan::of(1).flags(&["--strict-reconfig-check=false"]).prepare()?;
    let store = two_days_ago().open(cluster[0].data_dir())?;
    let feed = store.feed("mirror", KeyRange::prefix("t"))?;
    put_tokens(&store)?;
    feed.acknowledge(store.revision()?)?;
    // As after a kill, the log keeps all entries.
    store.member().read_failed(engine::Error::Poisoned);
    drop((feed, store));

    cluster.start().await?;
    publish_peer_url(&cluster[0]).await?;
    // Without compression, a peer gets the form of snapshots that 0.6.0 reads.
    let new = cluster.add(server_binary(), Role::Learner).await?;
    cluster[new].set_flag("--compression=false");
    cluster[new].start()?;
    cluster[new].ready().await?;
    cluster.promote(new).await?;
    let log = cluster[0].log();
    ensure!(
        log.lines().any(|line| line.contains("prepared database snapshot") && line.contains("bbolt")),
        "{log}"
    );

    cluster.converged().await?;
    ensure!(cluster[new].client().get_local("token").await?.is_some());
    check_tokens(&cluster[new].client()).await?;
    cluster.close();
    Ok(())
}
