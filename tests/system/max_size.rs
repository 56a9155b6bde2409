//! A store at its maximum size. That is 256 GiB, or half of a limit on address space.

use std::path::Path;

use api::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use bytes::Bytes;
use harness::test_support::{Process, incompressible, member_command, memory_dir, wrapped};
use tests::Clients;
use tonic::Code;

const MAX_BYTES: usize = 384 << 20;
const VALUE_BYTES: usize = 1 << 20;

async fn start(data: &Path) -> (Process, Clients) {
    let limit = format!("ulimit -v {} && MALLOC_ARENA_MAX=1 exec \"$@\"", 2 * MAX_BYTES / 1024);
    let flags = ["--quota-backend-bytes=-1", "--compression=false"];
    let mut member = Process::start(wrapped(&["sh", "-c", &limit, "sh"], member_command(data).args(flags)));
    let clients = Clients::connect(&member.address().to_string()).await.unwrap();
    (member, clients)
}

fn key(number: usize) -> Bytes {
    format!("key{number:04}").into()
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_store_at_its_maximum_size_rejects_puts_and_loses_nothing() {
        let (dir, noise) = (memory_dir(), Bytes::from(incompressible(2 * VALUE_BYTES)));
        let value = |number: usize| noise.slice(number..number + VALUE_BYTES);
        let (member, mut clients) = start(dir.path()).await;
        let mut keys = 0;
        let rejection = loop {
            assert!(keys < MAX_BYTES / VALUE_BYTES, "the store has exceeded its maximum");
            match clients
                .kv
                .put(PutRequest { key: key(keys), value: value(keys), ..Default::default() })
                .await
            {
                Ok(_) => keys += 1,
                // Backpressure, until the background writer has caught up.
                Err(status) if status.message().contains("too many requests") => {}
                Err(status) => break status,
            }
        };
        println!("{}", member.log());
        assert_eq!(rejection.code(), Code::ResourceExhausted, "{rejection}");
        assert_eq!(rejection.message(), "etcdserver: mvcc: database space exceeded");
        assert!(keys > MAX_BYTES / VALUE_BYTES / 2, "{keys} keys");

        drop(member);
        let (_member, mut clients) = start(dir.path()).await;
        for number in 0..=keys {
            let found =
                clients.kv.range(RangeRequest { key: key(number), ..Default::default() }).await.unwrap();
            let found = found.into_inner().kvs.pop().map(|kv| kv.value);
            assert!(found == (number < keys).then(|| value(number)), "key {number} of {keys}");
        }
        let delete = DeleteRangeRequest { key: key(0), range_end: key(keys), ..Default::default() };
        let revision = clients.kv.delete_range(delete).await.unwrap().into_inner().header.unwrap().revision;
        clients.kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
    }
}
