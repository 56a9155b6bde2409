//! Sends many independent writes at once, so that they share round trips and the member's disk writes.

use api::etcdserverpb::kv_client::KvClient;
use prost::Message;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::client::{Client, Deadline};

/// Limits for the callers, so that all calls of a batch complete within one deadline.
pub(crate) const MAX_CALLS: usize = 128;
pub(crate) const MAX_CALLS_BYTES: usize = 512 << 10;

/// Makes one attempt for each message, and returns the responses in the same order.
///
/// `None` means a failure, whose outcome may be unknown. The caller repeats those with [`Client::call`], one at a time,
/// so that there is only one reconnect or login.
pub(crate) async fn try_concurrently<M: Message, T: Send + 'static, F>(
    client: &Client,
    deadline: Deadline,
    messages: Vec<M>,
    send: impl Fn(KvClient<Channel>, Request<M>) -> F,
) -> Vec<Option<T>>
where
    F: Future<Output = Result<Response<T>, Status>> + Send + 'static,
{
    let mut responses: Vec<Option<T>> = messages.iter().map(|_| None).collect();
    let work = async {
        let (_, channel) = client.connected().await;
        let mut calls = tokio::task::JoinSet::new();
        for (at, message) in messages.into_iter().enumerate() {
            if client.check_size(&message).is_ok() {
                let call = send(client.service(channel.clone()), client.request(message, deadline));
                calls.spawn(async move { (at, call.await) });
            }
        }
        while let Some(ended) = calls.join_next().await {
            if let Ok((at, Ok(response))) = ended {
                responses[at] = Some(response.into_inner());
            }
        }
    };
    match deadline {
        Some(deadline) => _ = tokio::time::timeout_at(deadline.into(), work).await,
        None => work.await,
    }
    responses
}
