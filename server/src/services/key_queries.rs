//! The services `gravenpb.Keys` and `gravenpb.Kubernetes`. Their logic is in `features::console`, and runs on the read
//! threads.

use std::sync::Arc;

use api::etcdserverpb::{RangeRequest, ResponseHeader};
use bytes::{Bytes, BytesMut};
use engine::{Contents, KeyRange};
use net::front::Pacer;
use net::front::grpc::{Call, Frame, Outcome, Status};
use prost::Message;
use server_base::admin_api::gravenpb::{
    ChangesRequest, ChangesResponse, DecodeRequest, DeletionsRequest, DeletionsResponse, HistoryRequest,
    HistoryResponse, RevisionTimesRequest, SearchRequest, SearchResponse,
};

use super::admission::{Admitted, Decode};
use crate::Member;
use crate::auth::Caller;
use crate::member::Start;

/// A request for a key's history, with the read whose permission it needs.
pub(super) struct KeyHistory {
    pub(super) request: HistoryRequest,
    pub(super) read: RangeRequest,
}

impl Decode for KeyHistory {
    fn decode(bytes: &Bytes) -> Result<KeyHistory, Status> {
        let request = <HistoryRequest as Decode>::decode(bytes)?;
        Ok(KeyHistory { read: RangeRequest { key: request.key.clone(), ..RangeRequest::default() }, request })
    }
}

pub(super) fn search(member: &Arc<Member>, call: Call<'_>, admitted: Admitted<SearchRequest>) -> Outcome {
    let Admitted { request, caller, .. } = admitted;
    query_keys(member, &call, caller, async move |contents, readable, pacer, header| {
        Ok(SearchResponse { header, ..features::console::search(contents, readable, &request, pacer).await? })
    })
}

pub(super) fn key_history(member: &Arc<Member>, call: Call<'_>, admitted: Admitted<KeyHistory>) -> Outcome {
    let Admitted { request: KeyHistory { request, .. }, caller, .. } = admitted;
    query_keys(member, &call, caller, async move |contents, _, pacer, header| {
        Ok(HistoryResponse { header, ..features::console::history(contents, &request, pacer).await? })
    })
}

pub(super) fn changes(member: &Arc<Member>, call: Call<'_>, admitted: Admitted<ChangesRequest>) -> Outcome {
    let Admitted { request, caller, .. } = admitted;
    query_keys(member, &call, caller, async move |contents, readable, pacer, header| {
        Ok(ChangesResponse {
            header,
            ..features::console::changes(contents, readable, &request, pacer).await?
        })
    })
}

pub(super) fn deletions(
    member: &Arc<Member>,
    call: Call<'_>,
    admitted: Admitted<DeletionsRequest>,
) -> Outcome {
    let Admitted { request, caller, .. } = admitted;
    let owned = Arc::clone(member);
    let times = move |revisions| {
        let request = RevisionTimesRequest { revisions, times_ms: Vec::new() };
        owned.metrics().statistics.revision_times(&request, owned.reader()).1.times
    };
    query_keys(member, &call, caller, async move |contents, readable, pacer, header| {
        Ok(DeletionsResponse {
            header,
            ..features::console::deletions(contents, readable, &request, times, pacer).await?
        })
    })
}

pub(super) fn decode_object(
    member: &Arc<Member>,
    call: Call<'_>,
    admitted: Admitted<DecodeRequest>,
) -> Outcome {
    let Admitted { request, caller, .. } = admitted;
    query_keys(member, &call, caller, async move |_, _, pacer, _| {
        Ok(features::console::decode_paced(&request, pacer).await)
    })
}

/// Runs `query` on a read thread, with the newest view and the ranges that the caller may read.
fn query_keys<R, Q>(member: &Arc<Member>, call: &Call<'_>, caller: Caller, query: Q) -> Outcome
where
    R: Message + 'static,
    Q: AsyncFnOnce(Contents<'_>, &[KeyRange], Pacer, Option<ResponseHeader>) -> Result<R, engine::Error>,
    Q: Send + 'static,
{
    let readable = match member.authorizer().readable(&caller) {
        Ok(readable) => readable.unwrap_or_else(|| vec![KeyRange::all()]),
        Err(status) => return status.into(),
    };
    let id = call.id;
    member.spawn_long_read(id, Start::InOrder, move |member| async move {
        let (view, pacer) = (member.reader().view().for_random_reads(), Pacer::new(member.metrics().front()));
        let response = query(view.contents(), &readable, pacer, Some(member.header(view.revision()))).await;
        let response = response.map_err(|error| member.status_of(error)).and_then(|response| {
            member.authorizer().confirm(&caller)?;
            Ok(Frame::encode(&response, &mut BytesMut::new()))
        });
        member.complete_long_read(id, response);
    });
    Outcome::Pending(member.request_timeout())
}
