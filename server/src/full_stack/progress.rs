//! A client that sends progress requests continuously.

use api::etcdserverpb::watch_client::WatchClient;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::*;
use harness::test_support::until;

use super::member::{Running, metric, run};
use super::tokio_stream;

/// Each response has its own DATA frame, and h2 buffers fewer small frames than this.
const REQUESTS: usize = 30_000;

mod long {
    use super::*;

    /// With a proxy or a busy client, many responses arrive before any is read. An h2 client closes the connection after
    /// some ten thousand unread small frames.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn many_unread_responses_do_not_disconnect_the_client() {
        run(|dir| async move {
            let member = Running::start(dir.path());
            let mut watch = WatchClient::new(member.channel().await);
            let create =
                RequestUnion::CreateRequest(WatchCreateRequest { key: "a".into(), ..Default::default() });
            let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
            let requests = std::iter::once(create).chain(std::iter::repeat_n(progress, REQUESTS));
            let requests: Vec<_> =
                requests.map(|union| WatchRequest { request_union: Some(union) }).collect();
            let mut responses = watch.watch(tokio_stream(requests)).await.unwrap().into_inner();
            let labels =
                "{grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"}";
            let sent = format!("grpc_server_msg_sent_total{labels}");
            until("all responses are sent", async || Ok(metric(&member, &sent) > REQUESTS as f64))
                .await
                .unwrap();
            assert!(responses.message().await.unwrap().unwrap().created);
            for _ in 0..REQUESTS {
                assert_eq!(responses.message().await.unwrap().unwrap().watch_id, -1);
            }
            member.stop();
        });
    }
}
