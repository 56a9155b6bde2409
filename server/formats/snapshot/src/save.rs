//! A view as a file.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::Range;

use api::authpb;
use bolt::{Layout, Sizes, Writer};
use engine::{Applied, Revision, SystemBucket, View};
use prost::Message as _;

use crate::leases::{LeaseTimes, renewed};
use crate::{Claims, DOWNGRADE_KEY, Error, VERSION_KEY, context_of};

/// The bucket that follows `key`.
const AFTER_HISTORY: &str = "lease";

/// A view that is going to be a snapshot. Keeps the pages it can see from being used again until it is dropped.
pub struct Saving {
    view: View,
    layout: Layout,
    history: Range<u64>,
    claims: Claims,
}

impl Saving {
    /// Goes through everything once, to learn how long the snapshot will be.
    pub fn begin(view: View) -> Result<Self, Error> {
        let claims = Claims::of(&view)?;
        Self::claiming(view, claims)
    }

    /// The same for a backup, whose leases begin anew. Fails like a write to a broken pipe as soon as it is not wanted any more.
    pub fn for_client(view: View, is_wanted: impl Fn() -> bool) -> Result<Self, Error> {
        let claims = Claims { leases: LeaseTimes::Whole, ..Claims::of(&view)? };
        Self::measure(view, claims, is_wanted)
    }

    /// As [`Saving::begin`], for a snapshot that says something else of itself than the view.
    pub fn claiming(view: View, claims: Claims) -> Result<Self, Error> {
        Self::measure(view, claims, || true)
    }

    fn measure(view: View, claims: Claims, is_wanted: impl Fn() -> bool) -> Result<Self, Error> {
        let mut pass = Measuring { sizes: Sizes::new(), history: 0..0, is_wanted };
        bring(&view, &claims, &mut pass)?;
        Ok(Self { layout: pass.sizes.finish()?, history: pass.history, view, claims })
    }

    /// Length of the snapshot, without a checksum behind it.
    pub fn file_bytes(&self) -> u64 {
        self.layout.file_bytes()
    }

    /// Where in it the history is, for [`take_arriving`](crate::take_arriving).
    pub fn history_bytes(&self) -> Range<u64> {
        self.history.clone()
    }

    /// The version of etcd's storage that it has; empty while the cluster has none.
    pub fn version(&self) -> &str {
        &self.claims.version
    }

    /// The newest revision in it.
    pub fn revision(&self) -> i64 {
        self.view.revision()
    }

    /// Goes through everything again, and writes it.
    pub fn write<W: Write>(&self, sink: W) -> Result<W, Error> {
        let mut writer = Writer::begin(sink, self.layout)?;
        bring(&self.view, &self.claims, &mut writer)?;
        Ok(writer.finish()?)
    }
}

/// One of the two passes.
trait Pass {
    fn bucket(&mut self, name: &str) -> Result<(), bolt::Error>;
    fn record(&mut self, key: &[u8], value: &[u8]) -> Result<(), bolt::Error>;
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
        if !(self.is_wanted)() {
            return Err(io::Error::from(io::ErrorKind::BrokenPipe).into());
        }
        self.sizes.record(key.len(), value.len())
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

/// Brings all buckets, in the order of their names.
fn bring(view: &View, claims: &Claims, pass: &mut impl Pass) -> Result<(), Error> {
    pass.bucket("alarm")?;
    bring_as_stored(view, SystemBucket::Alarm, pass)?;
    pass.bucket("auth")?;
    bring_as_stored(view, SystemBucket::Auth, pass)?;
    pass.bucket("authRoles")?;
    bring_by_name(view, SystemBucket::AuthRoles, pass, |role| Some(authpb::Role::decode(role).ok()?.name))?;
    pass.bucket("authUsers")?;
    bring_by_name(view, SystemBucket::AuthUsers, pass, |user| Some(authpb::User::decode(user).ok()?.name))?;
    pass.bucket("cluster")?;
    if !claims.version.is_empty() {
        pass.record(VERSION_KEY, claims.version.as_bytes())?;
    }
    if let Some(downgrade) = view.system_get(SystemBucket::Cluster, DOWNGRADE_KEY)? {
        pass.record(DOWNGRADE_KEY, downgrade)?;
    }
    pass.bucket("key")?;
    bring_history(view, pass)?;
    pass.bucket(AFTER_HISTORY)?;
    view.system_entries::<Error>(SystemBucket::Lease, |id, stored| {
        let renewed = renewed(stored).filter(|_| claims.leases == LeaseTimes::Whole);
        Ok(pass.record(id, renewed.as_deref().unwrap_or(stored))?)
    })?;
    pass.bucket("members")?;
    // By their ids in hexadecimal, whose order is not that of the numbers.
    let members = claims.members.iter().map(|member| (format!("{:x}", member.id), member));
    for (id, member) in members.collect::<BTreeMap<_, _>>() {
        pass.record(id.as_bytes(), &context_of(member))?;
    }
    pass.bucket("members_removed")?;
    for id in removed(view)? {
        pass.record(id.as_bytes(), b"removed")?;
    }
    pass.bucket("meta")?;
    bring_meta(view, claims, pass)
}

fn bring_history(view: &View, pass: &mut impl Pass) -> Result<(), Error> {
    let mut records = view.etcd_records()?;
    while let Some(record) = records.try_next()? {
        let (key, length) = record.revision.to_etcd_key(record.tombstone);
        pass.record(&key[..length], record.stored)?;
    }
    Ok(())
}

fn bring_as_stored(view: &View, bucket: SystemBucket, pass: &mut impl Pass) -> Result<(), Error> {
    view.system_entries(bucket, |key, value| Ok(pass.record(key, value)?))
}

/// The store has a shorter key for a very long name, which stands in the record.
fn bring_by_name(
    view: &View,
    bucket: SystemBucket,
    pass: &mut impl Pass,
    name_in: fn(&[u8]) -> Option<bytes::Bytes>,
) -> Result<(), Error> {
    let mut records = BTreeMap::new();
    view.system_entries::<Error>(bucket, |key, value| {
        let name = name_in(value).unwrap_or_else(|| key.to_vec().into());
        records.insert(name, value.to_vec());
        Ok(())
    })?;
    records.iter().try_for_each(|(name, record)| Ok(pass.record(name, record)?))
}

fn removed(view: &View) -> Result<Vec<String>, Error> {
    let mut removed = Vec::new();
    view.system_entries::<Error>(SystemBucket::MembersRemoved, |id, _| {
        removed.extend(id.first_chunk().map(|id| format!("{:x}", u64::from_be_bytes(*id))));
        Ok(())
    })?;
    removed.sort_unstable();
    Ok(removed)
}

fn bring_meta(view: &View, claims: &Claims, pass: &mut impl Pass) -> Result<(), Error> {
    let Applied { index, term } = claims.applied;
    pass.record(b"confState", &claims.conf_state())?;
    pass.record(b"consistent_index", &index.to_be_bytes())?;
    if view.compact_revision() >= 0 {
        let (revision, length) = Revision::new(view.compact_revision(), 0).to_etcd_key(false);
        // Without it, whoever starts on this file goes on with the compaction.
        if view.is_compacted() {
            pass.record(b"finishedCompactRev", &revision[..length])?;
        }
        pass.record(b"scheduledCompactRev", &revision[..length])?;
    }
    if let Some(version) = claims.storage_version() {
        pass.record(b"storageVersion", version.as_bytes())?;
    }
    Ok(pass.record(b"term", &term.to_be_bytes())?)
}
