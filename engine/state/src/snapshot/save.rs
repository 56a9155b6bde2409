//! Writes a view as a snapshot file.

use std::collections::BTreeMap;
use std::io;
use std::io::Write;
use std::ops::Range;

use api::authpb;
use api::graven::MemberRecord;
use engine::{Applied, Contents, EtcdRecord, Revision, Steps, SystemBucket, View};
use entries::witness::is_witness;
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use crate::bolt;
use crate::bolt::{Layout, Sizes, Writer};
use crate::snapshot::deadlines::deadlines_key;
use crate::snapshot::leases::{LeaseTimes, record_to_save};
use crate::snapshot::{DOWNGRADE_KEY, Error, VERSION_KEY, encode_member};

pub(crate) const HISTORY: &str = "key";
/// The bucket that follows `key`.
const AFTER_HISTORY: &str = "lease";

/// A view prepared for saving. It prevents the reuse of the view's pages until it is dropped.
pub struct SnapshotWriter {
    pub(crate) view: View,
    pub(crate) layout: Layout,
    history_bytes: Range<u64>,
    pub(crate) meta: SnapshotMeta,
    pub(crate) history: History,
    /// See `leases.rs`.
    deadlines: Vec<Vec<u8>>,
}

impl SnapshotWriter {
    /// Like [`SnapshotWriter::with_meta`], for a backup, whose leases get their full TTL. Fails with a broken pipe error
    /// once `is_wanted` returns false.
    pub fn for_client(view: View, is_wanted: impl Fn() -> bool) -> Result<Self, Error> {
        let meta = SnapshotMeta { leases: LeaseTimes::Whole, ..SnapshotMeta::of(&view)? };
        Self::measure(view, meta, History::Saved, Vec::new(), is_wanted)
    }

    /// Like [`SnapshotWriter::for_client`], but also saves `deadlines`, from
    /// [`save_deadlines`](crate::snapshot::save_deadlines).
    pub fn with_deadlines(view: View, deadlines: Vec<Vec<u8>>) -> Result<Self, Error> {
        let meta = SnapshotMeta { leases: LeaseTimes::Whole, ..SnapshotMeta::of(&view)? };
        Self::measure(view, meta, History::Saved, deadlines, || true)
    }

    /// Like [`SnapshotWriter::with_deadlines`], as if the view were compacted at its revision, and without deletions.
    pub fn without_history(view: View, deadlines: Vec<Vec<u8>>) -> Result<Self, Error> {
        let meta = SnapshotMeta { leases: LeaseTimes::Whole, ..SnapshotMeta::of(&view)? };
        Self::measure(view, meta, History::Omitted, deadlines, || true)
    }

    /// Makes the first pass over the view, to compute the snapshot's length.
    pub fn with_meta(view: View, meta: SnapshotMeta) -> Result<Self, Error> {
        Self::measure(view, meta, History::Saved, Vec::new(), || true)
    }

    fn measure(
        view: View,
        meta: SnapshotMeta,
        history: History,
        deadlines: Vec<Vec<u8>>,
        is_wanted: impl Fn() -> bool,
    ) -> Result<Self, Error> {
        let mut pass = Measuring { sizes: Sizes::new(), history: 0..0, is_wanted };
        Steps::run_all(emit_buckets(&view, &meta, history, &mut pass))?;
        emit_deadlines(&deadlines, meta.applied, &mut pass)?;
        Ok(Self { layout: pass.sizes.finish()?, history_bytes: pass.history, view, meta, history, deadlines })
    }

    /// The snapshot's length, without a trailing checksum.
    pub fn file_bytes(&self) -> u64 {
        self.layout.file_bytes()
    }

    /// The byte range of the history, for [`restore_stream`](crate::snapshot::restore_stream).
    pub fn history_bytes(&self) -> Range<u64> {
        self.history_bytes.clone()
    }

    /// The snapshot's etcd storage version; empty if the cluster version is not yet set.
    pub fn version(&self) -> &str {
        &self.meta.version
    }

    /// The newest revision in it.
    pub fn revision(&self) -> i64 {
        self.view.revision()
    }

    /// Makes the second pass, which writes the snapshot.
    pub fn write<W: Write>(&self, sink: W) -> Result<W, Error> {
        let mut writer = Writer::begin(sink, self.layout)?;
        Steps::run_all(emit_buckets(&self.view, &self.meta, self.history, &mut writer))?;
        emit_deadlines(&self.deadlines, self.meta.applied, &mut writer)?;
        Ok(writer.finish()?)
    }

    /// Like [`SnapshotWriter::write`]. Also returns the snapshot's SHA-256, which follows it in a client's file.
    pub fn write_hashed<W: Write>(&self, sink: W) -> Result<(W, [u8; 32]), Error> {
        let Hashing { sink, hash } = self.write(Hashing { sink, hash: Sha256::new() })?;
        Ok((sink, hash.finalize().into()))
    }
}

struct Hashing<W> {
    sink: W,
    hash: Sha256,
}

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.sink.write(bytes)?;
        self.hash.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}

/// One of the two passes.
pub(crate) trait Pass {
    fn bucket(&mut self, name: &str) -> Result<(), bolt::Error>;
    fn record(&mut self, key: &[u8], value: &[u8]) -> Result<(), bolt::Error>;

    /// Fails if the snapshot is known to be no longer wanted.
    fn check_wanted(&self) -> Result<(), bolt::Error> {
        Ok(())
    }
}

struct Measuring<F> {
    sizes: Sizes,
    history: Range<u64>,
    is_wanted: F,
}

impl<F: Fn() -> bool> Pass for Measuring<F> {
    fn bucket(&mut self, name: &str) -> Result<(), bolt::Error> {
        self.sizes.bucket(name.len())?;
        if name == AFTER_HISTORY {
            self.history = self.sizes.previous_bucket();
        }
        Ok(())
    }

    fn record(&mut self, key: &[u8], value: &[u8]) -> Result<(), bolt::Error> {
        self.check_wanted()?;
        self.sizes.record(key.len(), value.len())
    }

    fn check_wanted(&self) -> Result<(), bolt::Error> {
        if (self.is_wanted)() { Ok(()) } else { Err(io::Error::from(io::ErrorKind::BrokenPipe).into()) }
    }
}

impl<W: Write> Pass for Writer<W> {
    fn bucket(&mut self, name: &str) -> Result<(), bolt::Error> {
        Writer::bucket(self, name.as_bytes())
    }

    fn record(&mut self, key: &[u8], value: &[u8]) -> Result<(), bolt::Error> {
        Writer::record(self, key, value)
    }
}

/// Passes all buckets to `pass`, ordered by name. The history and the leases take several [`Steps`].
pub(crate) async fn emit_buckets(
    view: &View,
    meta: &SnapshotMeta,
    history: History,
    pass: &mut impl Pass,
) -> Result<(), Error> {
    pass.bucket("alarm")?;
    view.system_entries::<Error>(SystemBucket::Alarm, |key, value| Ok(pass.record(key, value)?))?;
    emit_bucket("auth", &super::auth::auth_records(view)?, pass)?;
    let roles = by_name(view, SystemBucket::AuthRoles, |role| Some(authpb::Role::decode(role).ok()?.name))?;
    emit_bucket("authRoles", &roles, pass)?;
    let users = by_name(view, SystemBucket::AuthUsers, |user| Some(authpb::User::decode(user).ok()?.name))?;
    emit_bucket("authUsers", &users, pass)?;
    pass.bucket("cluster")?;
    if !meta.version.is_empty() {
        pass.record(VERSION_KEY, meta.version.as_bytes())?;
    }
    if let Some(downgrade) = view.system_get(SystemBucket::Cluster, DOWNGRADE_KEY)? {
        pass.record(DOWNGRADE_KEY, downgrade)?;
    }
    pass.bucket(HISTORY)?;
    emit_history(view, history, pass).await?;
    pass.bucket(AFTER_HISTORY)?;
    emit_leases(view, meta, pass).await?;
    emit_bucket("members", &members(meta), pass)?;
    emit_bucket("members_removed", &removed(view)?, pass)?;
    pass.bucket("meta")?;
    emit_meta(view, meta, history, pass)
}

async fn emit_history(view: &View, history: History, pass: &mut impl Pass) -> Result<(), Error> {
    let mut steps = Steps::default();
    let mut records = view.export_records()?;
    loop {
        while records.prepare()? {
            pass.check_wanted()?;
            steps.end().await;
        }
        let Some(record) = records.try_next()? else { return Ok(()) };
        if history == History::Omitted && (record.tombstone || is_replaced(view, &record)?) {
            continue;
        }
        let (key, length) = record.revision.to_etcd_key(record.tombstone);
        pass.record(&key[..length], record.stored)?;
        steps.add(length + record.stored.len()).await;
    }
}

async fn emit_leases(view: &View, meta: &SnapshotMeta, pass: &mut impl Pass) -> Result<(), Error> {
    let emit = |id: &[u8], stored: &[u8]| -> Result<(), Error> {
        Ok(pass.record(id, record_to_save(stored, meta.leases).as_deref().unwrap_or(stored))?)
    };
    view.system_entries_in_steps(SystemBucket::Lease, emit).await
}

/// The records of a small bucket, in the order of their keys.
type Records = BTreeMap<Vec<u8>, Vec<u8>>;

fn emit_bucket(name: &str, records: &Records, pass: &mut impl Pass) -> Result<(), bolt::Error> {
    pass.bucket(name)?;
    for (key, value) in records {
        pass.record(key, value)?;
    }
    Ok(())
}

/// Keys each record by the name inside it, because the store shortens very long names.
fn by_name(
    view: &View,
    bucket: SystemBucket,
    name_in: fn(&[u8]) -> Option<bytes::Bytes>,
) -> Result<Records, Error> {
    let mut records = Records::new();
    view.system_entries::<Error>(bucket, |key, value| {
        let name = name_in(value);
        records.insert(name.as_deref().unwrap_or(key).to_vec(), value.to_vec());
        Ok(())
    })?;
    Ok(records)
}

/// The keys are hexadecimal ids, which sort differently from the numbers.
fn members(meta: &SnapshotMeta) -> Records {
    meta.members
        .iter()
        .map(|member| (format!("{:x}", member.id).into(), encode_member(member).into()))
        .collect()
}

fn removed(view: &View) -> Result<Records, Error> {
    let mut records = Records::new();
    view.system_entries::<Error>(SystemBucket::MembersRemoved, |id, _| {
        if let Some(id) = id.first_chunk() {
            records.insert(format!("{:x}", u64::from_be_bytes(*id)).into_bytes(), b"removed".to_vec());
        }
        Ok(())
    })?;
    Ok(records)
}

fn emit_meta(view: &View, meta: &SnapshotMeta, history: History, pass: &mut impl Pass) -> Result<(), Error> {
    let Applied { index, term } = meta.applied;
    pass.record(b"confState", &meta.conf_state())?;
    pass.record(b"consistent_index", &index.to_be_bytes())?;
    for key in crate::feeds::snapshot_keys(view.contents())? {
        pass.record(&key, b"")?;
    }
    let compact_revision = if history == History::Saved { view.compact_revision() } else { view.revision() };
    let was_compacted = compact_revision >= 0;
    let (revision, length) = Revision::new(compact_revision.max(0), 0).to_etcd_key(false);
    if was_compacted {
        pass.record(b"finishedCompactRev", &revision[..length])?;
    }
    emit_library_records(view, pass)?;
    if was_compacted {
        pass.record(b"scheduledCompactRev", &revision[..length])?;
    }
    if let Some(version) = meta.storage_version() {
        pass.record(b"storageVersion", version.as_bytes())?;
    }
    Ok(pass.record(b"term", &term.to_be_bytes())?)
}

fn emit_library_records(view: &View, pass: &mut impl Pass) -> Result<(), Error> {
    view.contents().system_entries_with_prefix(SystemBucket::Meta, super::LIBRARY_PREFIX, |key, value| {
        if super::is_library_key(key) {
            pass.record(key, value)?;
        }
        Ok(())
    })
}

/// Call it after all other records.
fn emit_deadlines(records: &[Vec<u8>], applied: Applied, pass: &mut impl Pass) -> Result<(), Error> {
    for (number, record) in (0..).zip(records) {
        pass.record(&deadlines_key(applied, number), record)?;
    }
    Ok(())
}

/// The field `key` of `mvccpb.KeyValue`.
const KEY_FIELD: u32 = 1;

/// What a snapshot has besides the current value of each key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum History {
    /// All that the last compaction keeps.
    Saved,
    Omitted,
}

/// Whether the record's key has changed since.
fn is_replaced(view: &View, record: &EtcdRecord<'_>) -> Result<bool, engine::Error> {
    // The record of a bumped revision has no key, and is always kept.
    let Some((KEY_FIELD, _, Some(key))) = api::fields(record.stored).next() else { return Ok(false) };

    let is_replaced = |contents: Contents<'_>| contents.has_later_change(key, record.revision);
    // A wrong answer would lose a key, so it is confirmed by a read that verifies every page.
    Ok(is_replaced(view.contents())? && is_replaced(view.contents().verifying())?)
}

/// etcd has a separate storage version since 3.6.
const FIRST_MINOR_WITH_STORAGE_VERSION: u32 = 6;

/// The applied index, version and membership that a snapshot records.
#[derive(Debug, Clone)]
pub struct SnapshotMeta {
    /// The last log entry applied to it.
    pub applied: Applied,
    /// The cluster version; empty if it is not yet set.
    pub version: String,
    /// The cluster's members. A witness is not among them.
    pub members: Vec<MemberRecord>,
    /// Which TTL its leases have.
    pub leases: LeaseTimes,
}

impl SnapshotMeta {
    /// Reads the metadata from a view.
    pub fn of(view: &View) -> Result<SnapshotMeta, Error> {
        let version = view.system_get(SystemBucket::Cluster, VERSION_KEY)?.unwrap_or_default();
        let version = String::from_utf8_lossy(version).into_owned();
        let mut members = Vec::new();
        view.system_entries::<Error>(SystemBucket::Members, |_, record| {
            if let Ok(member) = MemberRecord::decode(record)
                && !is_witness(member.id)
            {
                members.push(member);
            }
            Ok(())
        })?;
        Ok(SnapshotMeta { applied: view.applied(), version, members, leases: LeaseTimes::Remaining })
    }

    /// `None` if etcd has no storage version at the cluster's version.
    pub(crate) fn storage_version(&self) -> Option<&str> {
        let minor = self.version.split('.').nth(1)?;
        let minor: u32 = minor.parse().ok()?;
        (minor >= FIRST_MINOR_WITH_STORAGE_VERSION).then_some(&self.version)
    }

    /// etcd's JSON form of the voters and learners.
    pub(crate) fn conf_state(&self) -> Vec<u8> {
        let [voters, learners] = [false, true].map(|is_learner| {
            let members = self.members.iter().filter(|member| member.is_learner == is_learner);
            let mut ids = Vec::from_iter(members.map(|member| member.id));
            ids.sort_unstable();
            ids
        });
        let json = nojson::object(|object| {
            object.member("voters", &voters)?;
            if !learners.is_empty() {
                object.member("learners", &learners)?;
            }
            object.member("auto_leave", false)
        });
        json.to_string().into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_and_learners_have_etcds_form() {
        let members = [3, 1, 2].map(|id| MemberRecord { id, is_learner: id == 2, ..MemberRecord::default() });
        let mut meta = SnapshotMeta {
            applied: Applied::default(),
            version: String::new(),
            members: members.into(),
            leases: LeaseTimes::Remaining,
        };
        assert_eq!(meta.conf_state(), br#"{"voters":[1,3],"learners":[2],"auto_leave":false}"#);
        meta.members.pop();
        assert_eq!(meta.conf_state(), br#"{"voters":[1,3],"auto_leave":false}"#);
    }
}
