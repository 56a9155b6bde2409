//! A member whose values are not in the page cache. The kernel's counters show which threads read from the device.
//! The temporary directory must be on a disk.

use std::fs;

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest, WatchRequest};
use bytes::Bytes;
use rustix::fs::{Advice, fadvise};
use test_support::{MetricsPage, Server, incompressible, server_binary, wait_until};
use tests::Clients;
use tonic::codegen::tokio_stream;

const KEYS: usize = 200;
const VALUE_BYTES: usize = 40_000;

fn key(number: usize) -> Bytes {
    format!("key{number:03}").into()
}

/// The bytes that the threads with this name have read from the device.
fn read_by(server: &Server, name: &str) -> usize {
    let threads = fs::read_dir(format!("/proc/{}/task", server.pid())).unwrap().flatten();
    let bytes = threads.filter_map(|thread| {
        let read = |file| fs::read_to_string(thread.path().join(file)).ok();
        read("comm").filter(|found| found.starts_with(name))?;
        read("io")?.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse::<usize>().ok())
    });
    bytes.sum()
}

/// Restarts with an empty page cache, waits for the warm-up, and drops the pages again that are not mapped.
async fn restart_uncached(server: &mut Server) -> Clients {
    server.terminate().unwrap();
    let file = fs::File::open(server.data_dir().join("member/db")).unwrap();
    fadvise(&file, 0, None, Advice::DontNeed).unwrap();
    server.restart().unwrap();
    wait_until("the warm-up", || server.log().contains("loaded the database into the page cache"));
    fadvise(&file, 0, None, Advice::DontNeed).unwrap();
    Clients::connect(&server.endpoint()).await.unwrap()
}

/// The warm-up leaves parts of the values mapped. The loops' own counters would include pages of the program.
fn assert_read_by(server: &Server, name: &str, values: usize) {
    let bytes = read_by(server, name);
    println!("{name} has read {bytes} bytes for {values} values");
    assert!(bytes >= values * VALUE_BYTES / 4);
}

mod timed {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[ignore = "timed: run by .ci/run timed"]
    async fn other_threads_read_from_the_device_for_the_event_loops() {
        let mut server = Server::builder(server_binary()).on_disk().start(&["--compression=false"]).unwrap();
        let noise = Bytes::from(incompressible(VALUE_BYTES + KEYS));
        let value = |number: usize| noise.slice(number..number + VALUE_BYTES);
        let mut clients = Clients::connect(&server.endpoint()).await.unwrap();
        for number in 0..KEYS {
            clients
                .kv
                .put(PutRequest { key: key(number), value: value(number), ..Default::default() })
                .await
                .unwrap();
        }

        let mut clients = restart_uncached(&mut server).await;
        let reads =
            || MetricsPage::get(server.endpoint()).unwrap().value("graven_db_device_reads_total").unwrap();
        for number in 0..KEYS / 2 {
            let found =
                clients.kv.range(RangeRequest { key: key(number), ..Default::default() }).await.unwrap();
            assert!(found.get_ref().kvs[0].value == value(number), "key {number}");
        }
        let rest = RangeRequest { key: key(KEYS / 2), range_end: key(KEYS), ..Default::default() };
        let listed = clients.kv.range(rest).await.unwrap().into_inner().kvs;
        assert!(listed.into_iter().map(|kv| kv.value).eq((KEYS / 2..KEYS).map(value)));
        assert_read_by(&server, "graven-fetch", KEYS / 2);
        assert_read_by(&server, "graven-read", KEYS / 2);
        assert!(reads() > 0.0);

        // A synced watcher needs the previous values. Then another one catches up with all of the history.
        for start_revision in [0, 1] {
            let mut clients = restart_uncached(&mut server).await;
            let create = WatchCreateRequest {
                key: key(0),
                range_end: key(KEYS),
                prev_kv: true,
                start_revision,
                ..Default::default()
            };
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let mut responses =
                clients.watch.watch(tokio_stream::iter([request])).await.unwrap().into_inner();
            assert!(responses.message().await.unwrap().unwrap().created);
            let mut expected = Vec::new();
            for number in 0..KEYS {
                if start_revision == 0 {
                    let put =
                        PutRequest { key: key(number), prev_kv: number % 20 == 3, ..Default::default() };
                    let previous = clients.kv.put(put).await.unwrap().into_inner().prev_kv;
                    assert!(previous.map(|kv| kv.value) == (number % 20 == 3).then(|| value(number)));
                } else {
                    expected.push((value(number), None));
                }
            }
            expected.extend((0..KEYS).map(|number| (Bytes::new(), Some(value(number)))));
            let mut events = Vec::new();
            while events.len() < expected.len() {
                events.extend(responses.message().await.unwrap().unwrap().events);
            }
            let found =
                events.into_iter().map(|event| (event.kv.unwrap().value, event.prev_kv.map(|kv| kv.value)));
            assert!(found.eq(expected), "from revision {start_revision}");
            assert_read_by(&server, "graven-fetch", KEYS);
        }
    }
}
