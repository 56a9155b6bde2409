//! Planted faults: they alter a response of the subject, to prove that the comparison detects it.

use api::etcdserverpb::response_op::Response as OpResponse;
use clap::ValueEnum;

use super::request::Response;
use super::watch_stream::WatchStream;

/// The field to alter, in the first response where that is possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum PlantedFault {
    HeaderRevision,
    Value,
    Lease,
    Order,
    Count,
    More,
    PrevKv,
    TxnBranch,
    #[value(name = "nested-answer")]
    NestedResponse,
    ErrorCode,
    ErrorText,
    Ttl,
    Hash,
    DropEvent,
    RepeatEvent,
    SwapEvents,
    EventPrevKv,
    CancelReason,
}

impl PlantedFault {
    /// Alters `response` if this fault applies to it. Returns whether it did.
    pub fn plant(self, response: &mut Response) -> bool {
        match (self, response) {
            (Self::HeaderRevision, Response::Put(put)) => {
                put.header.as_mut().map(|header| header.revision += 1).is_some()
            }
            (Self::Value, Response::Range(range)) => {
                range.kvs.last_mut().map(|kv| kv.value = [&kv.value[..], b"!"].concat().into()).is_some()
            }
            (Self::Lease, Response::Range(range)) => {
                range.kvs.iter_mut().find(|kv| kv.lease != 0).map(|kv| kv.lease = 0).is_some()
            }
            (Self::Order, Response::Range(range)) if range.kvs.len() > 1 => {
                range.kvs.swap(0, 1);
                true
            }
            (Self::Count, Response::Range(range)) => {
                range.count += 1;
                true
            }
            (Self::More, Response::Range(range)) => {
                range.more = !range.more;
                true
            }
            (Self::PrevKv, Response::Put(put)) => put.prev_kv.take().is_some(),
            (Self::TxnBranch, Response::Txn(txn)) => {
                txn.succeeded = !txn.succeeded;
                true
            }
            (Self::NestedResponse, Response::Txn(txn)) => {
                let nested = txn.responses.iter_mut().find_map(|op| match &mut op.response {
                    Some(OpResponse::ResponseTxn(nested)) => nested.responses.pop(),
                    _ => None,
                });
                nested.is_some()
            }
            (Self::ErrorCode, Response::Rejected(code, _)) => {
                *code = if *code == 3 { 9 } else { 3 };
                true
            }
            (Self::ErrorText, Response::Rejected(_, text)) => {
                text.push('.');
                true
            }
            (Self::Ttl, Response::LeaseTimeToLive(ttl)) if ttl.granted_ttl > 0 => {
                ttl.granted_ttl += 1;
                true
            }
            (Self::Hash, Response::HashKv(hash)) => {
                hash.hash ^= 1;
                true
            }
            (Self::CancelReason, Response::Watch(responses)) => {
                let mut reasons = responses.iter_mut().filter(|response| !response.cancel_reason.is_empty());
                reasons.next().map(|response| response.cancel_reason.make_ascii_uppercase()).is_some()
            }
            _ => false,
        }
    }

    /// Alters the events delivered on `stream` if this fault applies to them. Returns whether it did.
    pub(super) fn plant_in_events(self, stream: &mut WatchStream) -> bool {
        for watcher in stream.delivered.values_mut() {
            let events = &mut watcher.events;
            let planted = match self {
                Self::DropEvent => events.pop().is_some(),
                Self::RepeatEvent => events.last().cloned().map(|event| events.push(event)).is_some(),
                Self::SwapEvents if events.len() > 1 && events[0] != events[1] => {
                    events.swap(0, 1);
                    true
                }
                Self::EventPrevKv => events.iter_mut().any(|event| event.prev_kv.take().is_some()),
                _ => false,
            };
            if planted {
                return true;
            }
        }
        false
    }
}
