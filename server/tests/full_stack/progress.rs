//! A client that asks for progress without pause.

use api::etcdserverpb::watch_client::WatchClient;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::*;

use super::member::{Running, metric, run};
use super::tokio_stream;

/// Their answers, each in a DATA frame of its own, are more small frames than the client's h2 holds unread.
const REQUESTS: usize = 30_000;

/// A proxy between the two, or a busy client, has many answers arrive before any of them is read. Clients built on h2 end
/// the connection over more than some ten thousand small frames.
#[test]
fn many_unread_responses_do_not_disconnect_the_client() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut watch = WatchClient::new(member.channel().await);
        let create =
            RequestUnion::CreateRequest(WatchCreateRequest { key: "a".into(), ..Default::default() });
        let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
        let requests = std::iter::once(create).chain(std::iter::repeat_n(progress, REQUESTS));
        let requests: Vec<_> = requests.map(|union| WatchRequest { request_union: Some(union) }).collect();
        let mut responses = watch.watch(tokio_stream(requests)).await.unwrap().into_inner();
        let labels = "{grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"}";
        while metric(&member, &format!("grpc_server_msg_sent_total{labels}")) <= REQUESTS as f64 {
            tokio::task::yield_now().await;
        }
        assert!(responses.message().await.unwrap().unwrap().created);
        for _ in 0..REQUESTS {
            assert_eq!(responses.message().await.unwrap().unwrap().watch_id, -1);
        }
        member.stop();
    });
}
