//! Clients that request snapshots and do not read them.

use api::etcdserverpb::SnapshotRequest;
use harness::test_support::{MetricsPage, Process, member_command, memory_dir, until};
use tokio::net::TcpStream;

use super::client::{Client, Messages, Rejected, framed};

const MAX_SNAPSHOTS: usize = 64;

/// Requests a snapshot and reads only its first message.
async fn start_snapshot(address: std::net::SocketAddr) -> Result<Messages, Rejected> {
    let client = Client::with_window(TcpStream::connect(address).await.unwrap(), 65_535).await?;
    let (mut messages, mut sending) = client.open("/etcdserverpb.Maintenance/Snapshot", &[]).await?;
    sending.send_data(framed(&SnapshotRequest {}), true)?;
    messages.next().await?;
    Ok(messages)
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn s28_concurrent_snapshots_are_limited_and_a_disconnect_frees_a_slot() {
        let dir = memory_dir();
        let mut member = Process::start(member_command(dir.path()));
        let address = member.address();
        let other = Client::connect(address).await;
        for number in 0..6 {
            other.put(&format!("k{number}"), &"v".repeat(1 << 20)).await.unwrap();
        }
        let slow: Vec<_> = (0..MAX_SNAPSHOTS).map(|_| tokio::spawn(start_snapshot(address))).collect();
        let mut held = Vec::new();
        for each in slow {
            held.push(each.await.unwrap().unwrap());
        }
        let rejected = Rejected("8 etcdserver: no further snapshot: 64 are being sent".into());
        assert_eq!(start_snapshot(address).await.err(), Some(rejected));
        other.put("other", "1").await.unwrap();
        until("a metric reports the bytes that the snapshots retain", async || {
            other.put("other", "2").await.unwrap();
            Ok(MetricsPage::get(address)?.value("graven_held_by_views_bytes") > Some(0.0))
        })
        .await
        .unwrap();
        drop(held);
        // A blocking wait would keep this runtime from closing the connections.
        until("the member notices", async || Ok(member.log().contains("database snapshot was not sent")))
            .await
            .unwrap();
        until("a slot is free", async || Ok(start_snapshot(address).await.is_ok())).await.unwrap();
    }
}
