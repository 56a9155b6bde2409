//! Freed memory goes back to the system.

mod long {
    use std::process::Command;

    use api::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
    use harness::test_support::{
        Process, TestCommand, address_in, incompressible, member_command, memory_dir, poll, server_binary,
    };
    use tests::Clients;
    use tokio::task::JoinSet;

    fn anonymous_mib(member: &Process) -> u64 {
        member.proc_status("RssAnon").trim_end_matches(" kB").parse::<u64>().unwrap() >> 10
    }

    /// Each connection has a loop of its own, and stays open.
    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn memory_returns_after_large_requests_on_many_loops() {
        let dir = memory_dir();
        let mut command = member_command(&dir.path().join("data"));
        command.args(["--cores=192", "--loops=32"]).env("MALLOC_ARENA_MAX", "1536");
        let mut member = Process::start(command);
        let (address, fresh) = (member.address().to_string(), anonymous_mib(&member));
        let mut connections = Vec::new();
        for number in 0..32 {
            let (mut clients, key) = (Clients::connect(&address).await.unwrap(), format!("key{number}"));
            let value = incompressible(1_400_000).into();
            clients
                .kv
                .put(PutRequest { key: key.clone().into(), value, ..Default::default() })
                .await
                .unwrap();
            clients.kv.range(RangeRequest { key: key.into(), ..Default::default() }).await.unwrap();
            connections.push(clients);
        }
        let kv = &mut connections[0].kv;
        let all = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        let revision = kv.delete_range(all).await.unwrap().into_inner().header.unwrap().revision;
        kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
        let has_returned = poll(|| (anonymous_mib(&member) <= fresh + 15).then_some(())).is_some();
        assert!(has_returned, "{fresh} MiB at the start, {} now", anonymous_mib(&member));
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn the_proxy_returns_memory_after_large_requests_on_many_loops() {
        let dir = memory_dir();
        let mut member = Process::start(member_command(&dir.path().join("data")));
        let mut command = Command::for_test(server_binary());
        command.args(["grpc-proxy", "start", "--listen-addr=127.0.0.1:0"]);
        command.arg(format!("--endpoints={}", member.address()));
        command.env("GOMAXPROCS", "32").env("MALLOC_ARENA_MAX", "256");
        let mut proxy = Process::start(command);
        let address = address_in(&proxy.line("started gRPC proxy")).to_string();
        let fresh = anonymous_mib(&proxy);
        let mut puts = JoinSet::new();
        for number in 0..32 {
            let clients = Clients::connect(&address).await.unwrap();
            for _ in 0..4 {
                let key = format!("key{number}").into();
                let request = PutRequest { key, value: vec![7; 1_000_000].into(), ..Default::default() };
                let mut kv = clients.kv.clone();
                puts.spawn(async move { kv.put(request).await.unwrap() });
            }
        }
        puts.join_all().await;
        let has_returned = poll(|| (anonymous_mib(&proxy) <= fresh + 15).then_some(())).is_some();
        assert!(has_returned, "{fresh} MiB at the start, {} now", anonymous_mib(&proxy));
    }
}
