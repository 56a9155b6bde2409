//! Which thread executes a write: the event loop for a single client, and the driver as soon as there is another.

use api::etcdserverpb::kv_client::KvClient;
use tonic::transport::Channel;

use super::member::{Running, put, run};

/// More than the requests after which a connection counts as the only client.
const ROUNDS: usize = 100;

/// In each round all callers put concurrently, and wait for all responses.
async fn rounds(callers: &[KvClient<Channel>]) {
    for round in 0..ROUNDS {
        let mut calls = tokio::task::JoinSet::new();
        for (at, kv) in callers.iter().enumerate() {
            let mut kv = kv.clone();
            calls.spawn(async move { kv.put(put(&format!("k{at}"), &round.to_string())).await.map(drop) });
        }
        while let Some(ended) = calls.join_next().await {
            ended.unwrap().unwrap();
        }
    }
}

#[test]
fn only_a_single_client_writes_inline_on_its_loop() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let one = KvClient::new(member.channel().await);
        rounds(&vec![one.clone(); 16]).await;
        assert_eq!(member.inline_writes(), 0, "sixteen calls at a time on one connection");
        let one = [one];
        rounds(&one).await;
        let turns = member.inline_writes();
        assert!(turns > 0 && turns < ROUNDS as u64, "after a while alone, not at once: {turns}");
        let mut many = Vec::new();
        for _ in 0..16 {
            many.push(KvClient::new(member.channel().await));
        }
        rounds(&many).await;
        assert_eq!(member.inline_writes(), turns, "sixteen connections");
        // An inline write would block those connections if they sent a request.
        rounds(&one).await;
        assert_eq!(member.inline_writes(), turns, "beside idle connections");
        drop(many);
        // The server notices the closed connections after a moment.
        for _ in 0..100 {
            rounds(&one).await;
            if member.inline_writes() > turns {
                break;
            }
        }
        assert!(member.inline_writes() > turns, "alone again");
        member.stop();
    });
}
