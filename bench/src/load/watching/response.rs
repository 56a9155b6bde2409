//! Reads a watch response and its events in place.

use std::time::Instant;

use crate::client::{self, Outcome};
use crate::error::Result;
use crate::load::driver::Log;
use crate::load::wire::{Field, Fields, Kv, Violation, header_revision};

/// The fields of a `WatchResponse` that the loads check, without a copy. Its events are decoded on demand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Response<'b> {
    pub(crate) revision: i64,
    pub(crate) watch_id: i64,
    pub(crate) created: bool,
    pub(crate) canceled: bool,
    pub(crate) compact_revision: i64,
    pub(crate) cancel_reason: &'b [u8],
    message: &'b [u8],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Event<'b> {
    pub(crate) is_delete: bool,
    pub(crate) kv: Kv<'b>,
    pub(crate) prev_kv: Option<Kv<'b>>,
}

const EVENTS: u64 = 11;

impl<'b> Response<'b> {
    /// `None` if it is malformed, which is recorded. Fails with the reason if the stream has ended.
    pub(in crate::load) fn of(
        event: &client::Event<'b>,
        log: &mut Log,
    ) -> Result<Option<Response<'b>>, String> {
        match event.outcome {
            Outcome::Message(message) => {
                Ok(Response::read(message).map_err(|why| log.wrong(why, event.at)).ok())
            }
            Outcome::Failed(failure) => Err(failure.to_string()),
            Outcome::Ended | Outcome::Response(_) => Err("the server ended a watch stream".to_owned()),
        }
    }

    pub(super) fn read(message: &'b [u8]) -> Result<Response<'b>, Violation> {
        let mut response = Response { message, ..Response::default() };
        let mut fields = Fields(message);
        while let Some(field) = fields.next()? {
            match field {
                (1, Field::Bytes(header)) => response.revision = header_revision(header)?,
                (2, Field::Number(id)) => response.watch_id = id.cast_signed(),
                (3, Field::Number(created)) => response.created = created != 0,
                (4, Field::Number(canceled)) => response.canceled = canceled != 0,
                (5, Field::Number(revision)) => response.compact_revision = revision.cast_signed(),
                (6, Field::Bytes(reason)) => response.cancel_reason = reason,
                _ => {}
            }
        }
        Ok(response)
    }

    /// The reason for the cancellation, as one line.
    pub(crate) fn why(&self) -> String {
        let reason = String::from_utf8_lossy(self.cancel_reason);
        match (self.compact_revision, &reason[..]) {
            (0, "") => "a watch was canceled without a reason".to_owned(),
            (at, "") => {
                format!("a watch was canceled: its remaining events were compacted at revision {at}")
            }
            (_, reason) => format!("a watch was canceled: {reason}"),
        }
    }

    /// Calls `check` for every event, in order, and records what is wrong. They were read at `at`.
    pub(in crate::load) fn check_events(
        &self,
        at: Instant,
        log: &mut Log,
        mut check: impl FnMut(Event<'b>, &mut Log) -> Result<(), Violation>,
    ) {
        let read = self.events(|event| check(event, log).unwrap_or_else(|why| log.wrong(why, at)));
        read.unwrap_or_else(|why| log.wrong(why, at));
    }

    fn events(&self, mut each: impl FnMut(Event<'b>)) -> Result<(), Violation> {
        let mut fields = Fields(self.message);
        while let Some(field) = fields.next()? {
            if let (EVENTS, Field::Bytes(event)) = field {
                each(Event::read(event)?);
            }
        }
        Ok(())
    }
}

impl<'b> Event<'b> {
    fn read(message: &'b [u8]) -> Result<Event<'b>, Violation> {
        let mut event = Event::default();
        let mut fields = Fields(message);
        while let Some(field) = fields.next()? {
            match field {
                (1, Field::Number(kind)) => event.is_delete = kind == 1,
                (2, Field::Bytes(kv)) => event.kv = Kv::read(kv)?,
                (3, Field::Bytes(kv)) => event.prev_kv = Some(Kv::read(kv)?),
                _ => {}
            }
        }
        Ok(event)
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::{ResponseHeader, WatchResponse};
    use api::mvccpb;
    use prost::Message;

    use super::*;

    #[test]
    fn decodes_messages_encoded_by_prost() {
        let kv = |revision, value: &'static str| mvccpb::KeyValue {
            key: "k".into(),
            create_revision: 2,
            mod_revision: revision,
            version: 3,
            value: value.into(),
            lease: 9,
        };
        let put = mvccpb::Event { r#type: 0, kv: Some(kv(8, "new")), prev_kv: Some(kv(7, "old")) };
        let delete = mvccpb::Event { r#type: 1, kv: Some(kv(9, "")), prev_kv: None };
        let header = Some(ResponseHeader { cluster_id: 1, member_id: 2, revision: 9, raft_term: 4 });
        let message =
            WatchResponse { header, watch_id: 5, events: vec![put, delete], ..WatchResponse::default() };
        let message = message.encode_to_vec();
        let response = Response::read(&message).unwrap();
        assert_eq!((response.revision, response.watch_id, response.created), (9, 5, false));
        let mut events = Vec::new();
        response.events(|event| events.push(event)).unwrap();
        let read = |revision, value: &'static str| Kv {
            key: b"k",
            mod_revision: revision,
            version: 3,
            value: value.as_bytes(),
        };
        let expected = [
            Event { is_delete: false, kv: read(8, "new"), prev_kv: Some(read(7, "old")) },
            Event { is_delete: true, kv: read(9, ""), prev_kv: None },
        ];
        assert_eq!(events, expected);
        for length in 0..message.len() {
            // Truncated input may fail or decode partially, but must not panic.
            let _ = Response::read(&message[..length]).and_then(|cut| cut.events(|_| {}));
        }
        let end = WatchResponse { canceled: true, compact_revision: 6, ..WatchResponse::default() };
        assert!(Response::read(&end.encode_to_vec()).unwrap().why().contains("compacted at revision 6"));
    }
}
