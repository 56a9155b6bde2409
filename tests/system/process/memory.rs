//! Freed memory goes back to the system.

mod long {
    use api::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
    use test_support::{incompressible, memory_dir, poll};
    use tests::Clients;

    use crate::member::{Member, graven};

    fn anonymous_mib(member: &Member) -> u64 {
        member.proc_status("RssAnon").trim_end_matches(" kB").parse::<u64>().unwrap() >> 10
    }

    /// Each connection has a loop of its own, and stays open.
    #[tokio::test]
    #[ignore = "long: run by .ci/run full"]
    async fn memory_returns_after_large_requests_on_many_loops() {
        let dir = memory_dir();
        let mut command = graven(&dir.path().join("data"));
        command.args(["--cores=192", "--loops=32"]).env("MALLOC_ARENA_MAX", "1536");
        let mut member = Member::start(command);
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
}
