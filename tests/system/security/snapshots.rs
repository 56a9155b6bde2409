//! Clients that request snapshots and do not read them.

use std::time::Instant;

use api::etcdserverpb::SnapshotRequest;
use test_support::{TIMEOUT, http};
use tokio::net::TcpStream;

use super::client::{Client, Messages, Refused, framed};
use crate::member::{Member, graven};

const MOST_SNAPSHOTS: usize = 64;

/// Requests a snapshot and reads only its first message.
async fn begun(address: std::net::SocketAddr) -> Result<Messages, Refused> {
    let client = Client::with_window(TcpStream::connect(address).await.unwrap(), 65_535).await?;
    let (mut messages, mut sending) = client.open("/etcdserverpb.Maintenance/Snapshot", &[]).await?;
    sending.send_data(framed(&SnapshotRequest {}), true)?;
    messages.next().await?;
    Ok(messages)
}

#[tokio::test]
async fn s28_snapshots_are_limited_and_whoever_leaves_makes_room() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = Member::start(graven(dir.path()));
    let address = member.address();
    let other = Client::connect(address).await;
    for number in 0..6 {
        other.put(&format!("k{number}"), &"v".repeat(1 << 20)).await.unwrap();
    }
    let slow: Vec<_> = (0..MOST_SNAPSHOTS).map(|_| tokio::spawn(begun(address))).collect();
    let mut held = Vec::new();
    for each in slow {
        held.push(each.await.unwrap().unwrap());
    }
    let refused = Refused("8 etcdserver: no further snapshot: 64 are being sent".into());
    assert_eq!(begun(address).await.err(), Some(refused));
    other.put("other", "1").await.unwrap();
    let written = Instant::now();
    while http::get(address, "/metrics").unwrap().body.contains("\ngraven_held_by_views_bytes 0\n") {
        assert!(written.elapsed() < TIMEOUT, "no metric shows what is held for them");
        other.put("other", "2").await.unwrap();
    }
    drop(held);
    member.line("database snapshot was not sent");
    let left = Instant::now();
    while begun(address).await.is_err() {
        assert!(left.elapsed() < TIMEOUT);
    }
}
