//! Applies a batch through an exclusive transaction, instead of an entry of the log.

use api::etcdserverpb::RequestOp;
use api::etcdserverpb::request_op::Request;
use prost::Message as _;
use state::local::{self, KeyWriter, LocalMember};

use super::{VALID_ENCODING, ValidRequest, are_true};
use crate::{Error, Result, Revision};

impl ValidRequest<'_> {
    /// For a request of [`ValidRequest::txn`]. Returns the revision after it, or `None` if a condition is false.
    pub(crate) fn commit_unlogged(&self, member: &LocalMember) -> Result<Option<Revision>> {
        let mut writer = member.begin_exclusive().map_err(Error::from_member)?;

        let view = writer.view().map_err(Error::from_member)?;
        let may_write = are_true(view.contents().verifying(), &self.conditions, &self.counts);
        if !may_write.map_err(|error| Error::from_read(member, error))? {
            return Ok(None);
        }
        // The view would keep the pages that the writes replace.
        drop(view);

        // The request is valid for a server, so it changes no key twice.
        let written = writer.write_keys(|keys| {
            api::fields(&self.encoded).try_for_each(|(_, _, encoded)| {
                apply(keys, RequestOp::decode(encoded.expect(VALID_ENCODING)).expect(VALID_ENCODING))
            })
        });
        written.flatten().map_err(Error::from_member)?;
        writer.commit().map(Some).map_err(Error::from_member)
    }
}

fn apply(writer: &mut KeyWriter<'_, '_>, operation: RequestOp) -> Result<(), local::Error> {
    match operation.request {
        Some(Request::RequestPut(put)) => writer.put(&put.key, &put.value, put.lease),
        Some(Request::RequestDeleteRange(delete)) => {
            let range = engine::KeyRange::from_etcd(delete.key, delete.range_end);
            writer.delete_range(&range).map(drop)
        }
        _ => unreachable!("a batch has only puts and deletes"),
    }
}
