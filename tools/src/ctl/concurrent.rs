//! Sends many independent writes at once, so that they share round trips and the member's disk writes.

use api::etcdserverpb::kv_client::KvClient;
use futures_util::future::join_all;
use prost::Message;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::client::{Client, Deadline, before};

/// Limits for the callers, so that all calls of a batch complete within one deadline.
pub(crate) const MAX_CALLS: usize = 128;
pub(crate) const MAX_CALLS_BYTES: usize = 512 << 10;

/// Makes one attempt for each message, and returns the responses in the same order.
///
/// `None` means a failure, whose outcome may be unknown. The caller repeats those with [`Client::call`], one at a time,
/// so that there is only one reconnect or login.
pub(crate) async fn try_concurrently<M: Message + Clone, T>(
    client: &Client,
    deadline: Deadline,
    method: impl AsyncFn(&mut KvClient<Channel>, Request<M>) -> Result<Response<T>, Status>,
    messages: &[M],
) -> Vec<Option<T>> {
    let connected = before(deadline, client.connected()).await;
    let call = async |message: &M| {
        client.check_size(message).ok()?;
        let mut kv = client.service(connected.as_ref()?.1.clone());
        let response = before(deadline, method(&mut kv, client.request(message.clone(), deadline))).await?;
        response.ok().map(Response::into_inner)
    };
    join_all(messages.iter().map(call)).await
}

/// Splits the items into batches within these limits. Each batch has at least one item.
pub(crate) fn batches<T>(
    items: impl IntoIterator<Item = T>,
    size: impl Fn(&T) -> usize,
    max_items: usize,
    max_bytes: usize,
) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.into_iter().peekable();
    std::iter::from_fn(move || {
        let mut batch = vec![items.next()?];
        let mut bytes = size(&batch[0]);
        while let Some(item) =
            items.next_if(|item| batch.len() < max_items && bytes + size(item) <= max_bytes)
        {
            bytes += size(&item);
            batch.push(item);
        }
        Some(batch)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_ends_at_either_limit_and_is_never_empty() {
        let found = Vec::from_iter(batches([1, 1, 1, 1, 9, 11, 0, 5, 6], |size| *size, 3, 10));
        assert_eq!(found, [&[1, 1, 1][..], &[1, 9], &[11], &[0, 5], &[6]]);
    }
}
