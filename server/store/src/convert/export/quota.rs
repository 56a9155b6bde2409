//! The quota that etcd needs for the exported data.
//!
//! etcd compares its quota with the size of its file, and Graven with the size of the data. etcd's file is up to twice
//! as large, so data that fits under Graven may not fit under etcd with the same flags.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{
    AlarmMember, AlarmType, DeleteRangeRequest, InternalRaftRequest, PutRequest, TxnRequest,
};
use base::files;
use base::text::byte_size;
use bytes::Bytes;
use engine::{KeyRange, SystemBucket, View};
use prost::Message as _;

use crate::convert::Error;

const DEFAULT_QUOTA_BYTES: i64 = 2 << 30;
/// What bbolt stores for a record besides its key and value: the revision, the other fields and the page's element.
const RECORD_OVERHEAD_BYTES: u64 = 64;
/// The assumed length of a deleted key.
const KEY_BYTES: u64 = 64;
/// bbolt fills at least half of the pages that it appends.
const PAGE_FACTOR: u64 = 2;
/// etcd needs room for the first writes, and for the pages that they replace: this fraction of the file, and these
/// bytes.
const SPARE_DIVISOR: u64 = 20;
const SPARE_BYTES: u64 = 256 << 10;
/// The advised quota exceeds the minimum by this fraction.
const GROWTH_DIVISOR: u64 = 4;
/// The file in `member/` with the `--quota-backend-bytes` of the member's last start, if the flag was set.
const QUOTA_FILE: &str = "quota-bytes";

/// Records the `--quota-backend-bytes` of a starting member in its `member/` directory.
pub fn record_quota(member_dir: &Path, flag: Option<i64>) -> io::Result<()> {
    let path = member_dir.join(QUOTA_FILE);
    match flag {
        _ if flag == recorded_quota(member_dir) => Ok(()),
        Some(bytes) => files::write_atomic(&path, format!("{bytes}\n").as_bytes()),
        None => fs::remove_file(&path),
    }
}

fn recorded_quota(member_dir: &Path) -> Option<i64> {
    fs::read_to_string(member_dir.join(QUOTA_FILE)).ok()?.trim().parse().ok()
}

/// Fails if etcd would reject writes. `given` is etcd's flag; without it, etcd gets that of the member's last start.
pub(super) fn check(needed: u64, given: Option<i64>, data_dir: &Path) -> Result<(), Error> {
    let recorded = || recorded_quota(&files::member(data_dir));
    let flag = given.or_else(recorded).filter(|bytes| *bytes != 0).unwrap_or(DEFAULT_QUOTA_BYTES);
    // A negative quota is none.
    let Some(quota) = u64::try_from(flag).ok().filter(|quota| *quota < needed) else { return Ok(()) };
    let advised = (needed + needed / GROWTH_DIVISOR).next_multiple_of(1 << 20);
    let reason = format!(
        "etcd needs a quota of {} for this data, but has {} and would reject writes with NOSPACE. Run this command \
         again with --quota-backend-bytes={advised} and start etcd with the same flag. That leaves room for the data \
         to grow; the minimum is {needed}. To keep the quota, delete keys and compact first",
        byte_size(needed),
        byte_size(quota)
    );
    Err(Error::unusable(data_dir, reason))
}

/// Estimates etcd's state after it has applied the entries that follow the exported database.
pub(super) struct Forecast<'v> {
    view: &'v View,
    added_bytes: u64,
    /// Each is a type and a member id.
    alarms: BTreeSet<(i32, u64)>,
}

impl Forecast<'_> {
    pub(super) fn of(view: &View) -> Result<Forecast<'_>, engine::Error> {
        let stored = view.system_range(SystemBucket::Alarm)?.into_iter();
        let alarms = stored.filter_map(|(key, _)| AlarmMember::decode(key).ok());
        Ok(Forecast { view, added_bytes: 0, alarms: alarms.map(|one| (one.alarm, one.member_id)).collect() })
    }

    pub(super) fn add(&mut self, entry: &Bytes) -> Result<(), engine::Error> {
        // Only deeply nested transactions and requests of the v2 API fail to decode.
        let Ok(request) = InternalRaftRequest::decode(entry.clone()) else {
            self.added_bytes += entry.len() as u64;
            return Ok(());
        };
        self.added_bytes += match request {
            InternalRaftRequest { put: Some(put), .. } => self.put_bytes(&put)?,
            InternalRaftRequest { delete_range: Some(delete), .. } => self.delete_bytes(&delete)?,
            InternalRaftRequest { txn: Some(txn), .. } => self.txn_bytes(&txn)?,
            InternalRaftRequest { lease_grant: Some(_), .. } => RECORD_OVERHEAD_BYTES,
            InternalRaftRequest { lease_revoke: Some(revoke), .. } => {
                self.view.contents().count_lease_keys(revoke.id)? * (RECORD_OVERHEAD_BYTES + KEY_BYTES)
            }
            InternalRaftRequest { alarm: Some(alarm), .. } => {
                match alarm.action() {
                    AlarmAction::Activate => _ = self.alarms.insert((alarm.alarm, alarm.member_id)),
                    AlarmAction::Deactivate => _ = self.alarms.remove(&(alarm.alarm, alarm.member_id)),
                    AlarmAction::Get => {}
                }
                0
            }
            _ => 0,
        };
        Ok(())
    }

    fn put_bytes(&self, put: &PutRequest) -> Result<u64, engine::Error> {
        let value_bytes = match put.ignore_value {
            true => self.view.get(&put.key, self.view.revision())?.map_or(Ok(0), |old| old.value_len())?,
            false => put.value.len(),
        };
        Ok((put.key.len() + value_bytes) as u64 + RECORD_OVERHEAD_BYTES)
    }

    /// Each deleted key adds a tombstone.
    fn delete_bytes(&self, delete: &DeleteRangeRequest) -> Result<u64, engine::Error> {
        let range = KeyRange::from_etcd(delete.key.clone(), delete.range_end.clone());
        Ok(self.view.count(&range, self.view.revision())?.max(1) * (RECORD_OVERHEAD_BYTES + KEY_BYTES))
    }

    /// The larger of the two branches.
    fn txn_bytes(&self, txn: &TxnRequest) -> Result<u64, engine::Error> {
        let [success, failure] = [&txn.success, &txn.failure].map(|branch| {
            let bytes = branch.iter().map(|operation| match &operation.request {
                Some(Request::RequestPut(put)) => self.put_bytes(put),
                Some(Request::RequestDeleteRange(delete)) => self.delete_bytes(delete),
                Some(Request::RequestTxn(txn)) => self.txn_bytes(txn),
                _ => Ok(0),
            });
            bytes.sum::<Result<u64, _>>()
        });
        Ok(success?.max(failure?))
    }

    /// The smallest quota with which etcd accepts writes, if the exported database has `file_bytes`.
    pub(super) fn quota_bytes(&self, file_bytes: u64) -> u64 {
        let bytes = file_bytes + PAGE_FACTOR * self.added_bytes;
        bytes + bytes / SPARE_DIVISOR + SPARE_BYTES
    }

    /// The names of the active alarms.
    pub(super) fn alarms(&self) -> Vec<&'static str> {
        let is_active = |alarm: &AlarmType| self.alarms.iter().any(|(found, _)| *found == *alarm as i32);
        let active = [AlarmType::Nospace, AlarmType::Corrupt].into_iter().filter(is_active);
        active.map(|alarm| alarm.as_str_name()).collect()
    }
}
