//! The Lock service.

use std::rc::Rc;

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse, TxnResponse};
use api::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use bytes::Bytes;
use net::front::grpc::{Code, Method, Status};

use super::local_client::LocalClient;
use super::waiters::{self, found, if_created, oldest, revision, single_key};

const EXPIRED: Status = Status::fixed(Code::Unknown, "mutex: session is expired");

pub(in super::super) async fn lock(client: Rc<LocalClient>, request: LockRequest) -> Result<(), Status> {
    let lease = waiters::lease(&client, request.lease).await?;
    let prefix = waiters::prefix(&request.name);
    let key = waiters::waiter_key(&prefix, lease);
    let owner = || Request::RequestRange(oldest(&prefix));
    let enqueue = vec![waiters::put(&key, &Bytes::new(), lease), owner()];
    let read = vec![Request::RequestRange(single_key(&key)), owner()];
    let reply: TxnResponse = client.call(Method::Txn, &if_created(&key, 0, enqueue, read)).await?;
    let now = revision(reply.header.as_ref());
    let own_revision = found(&reply, 0).map_or(now, |queued| queued.create_revision);
    let is_free = found(&reply, 1).is_none_or(|owner| owner.create_revision == own_revision);
    let header = if is_free {
        reply.header
    } else {
        client.on_cancel(Method::Txn, &waiters::dequeue(&key, own_revision));
        Some(waiters::wait_for_predecessors(&client, &prefix, &key, own_revision).await?.ok_or(EXPIRED)?)
    };
    client.clear_cleanup();
    client.respond(&LockResponse { header, key });
    Ok(())
}

pub(in super::super) async fn unlock(client: Rc<LocalClient>, request: UnlockRequest) -> Result<(), Status> {
    let delete = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
    let reply: DeleteRangeResponse = client.call(Method::DeleteRange, &delete).await?;
    client.respond(&UnlockResponse { header: reply.header });
    Ok(())
}
