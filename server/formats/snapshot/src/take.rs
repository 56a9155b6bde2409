//! A store from a file.

use api::etcdserverpb::AlarmMember;
use api::{authpb, leasepb};
use bolt::{Entry, Reader, Source};
use engine::{EtcdRecord, Revision, Store, SystemBucket};
use prost::Message as _;

use crate::spill::{Spill, keep_if_many};
use crate::{Error, name_key};

/// The newest minor version of etcd whose storage is understood.
const NEWEST_MINOR: u64 = 7;
/// Bytes of a revision as a key; one more behind a deletion.
const REVISION_BYTES: usize = 17;
/// Records that compaction looks at between two looks at how much is in memory.
const SLICE_RECORDS: usize = 4096;

/// From which revision on the store can be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compacted {
    /// As in the snapshot.
    AsSaved,
    /// From the newest one on only, which is raised by so many before: whoever has seen revisions of the cluster from after
    /// the snapshot finds none of them again.
    AfterRaisingBy(i64),
}

/// Takes keys, their history, leases, alarms, users and roles of a snapshot into a store that has nothing yet, and makes
/// them durable. Who belonged to the cluster stays behind. After an error the store is of no use.
pub fn take<S: Source>(snapshot: &Reader<S>, store: &mut Store, compacted: Compacted) -> Result<(), Error> {
    let compact_revision = refuse_unknown(snapshot)?;
    if !take_history(store, |each| each_record(snapshot, "key", each))? {
        return Err(Error::Foreign("it has no bucket \"key\"".into()));
    }
    take_rest(snapshot, store, compact_revision, compacted)
}

/// All that follows the history.
pub(crate) fn take_rest<S: Source>(
    snapshot: &Reader<S>,
    store: &mut Store,
    compact_revision: i64,
    compacted: Compacted,
) -> Result<(), Error> {
    for (name, bucket, check) in [
        ("lease", SystemBucket::Lease, is_lease as fn(&[u8], &[u8]) -> bool),
        ("alarm", SystemBucket::Alarm, |alarm, _| AlarmMember::decode(alarm).is_ok()),
        ("auth", SystemBucket::Auth, |_, _| true),
        ("authUsers", SystemBucket::AuthUsers, |name, user| {
            authpb::User::decode(user).is_ok_and(|user| user.name == name)
        }),
        ("authRoles", SystemBucket::AuthRoles, |name, role| {
            authpb::Role::decode(role).is_ok_and(|role| role.name == name)
        }),
    ] {
        take_bucket(snapshot, store, name, bucket, check)?;
    }
    compact(store, compact_revision, compacted)?;
    Ok(store.store_all()?)
}

/// Compacts a store that is being restored, to the end: at `compact_revision`, unless it is that far or `compacted` says otherwise.
pub fn compact(store: &mut Store, compact_revision: i64, compacted: Compacted) -> Result<(), Error> {
    let compact_revision = match compacted {
        Compacted::AsSaved => compact_revision,
        Compacted::AfterRaisingBy(revisions) => {
            let newest = store.revision().max(compact_revision).checked_add(revisions);
            let newest = newest.ok_or_else(|| {
                Error::Target(format!("there are no {revisions} revisions after its last one"))
            })?;
            store.bump_revision(newest)?;
            newest
        }
    };
    if compact_revision > store.compact_revision() {
        // Compaction may have dropped all that was written last.
        store.raise_revision(compact_revision);
        store.compact(compact_revision).expect("it is neither compacted nor in the future");
        while store.compaction_pending() {
            store.compact_slice(SLICE_RECORDS)?;
            keep_if_many(store)?;
        }
    }
    Ok(())
}

/// Returns up to where history was compacted, or was going to be; -1 for nowhere.
pub(crate) fn refuse_unknown<S: Source>(snapshot: &Reader<S>) -> Result<i64, Error> {
    let mut compact_revision = -1;
    each_record(snapshot, "meta", |key, value| {
        match key {
            b"scheduledCompactRev" | b"finishedCompactRev" => {
                let (revision, _) = revision_of(value).ok_or_else(|| garbled("meta", key))?;
                compact_revision = compact_revision.max(revision.main);
            }
            b"storageVersion" => {
                let text = String::from_utf8_lossy(value);
                let mut parts = text.split('.').map(str::parse::<u64>);
                let known = matches!((parts.next(), parts.next()), (Some(Ok(3)), Some(Ok(..=NEWEST_MINOR))));
                if !known {
                    return Err(Error::Foreign(format!(
                        "its storage has version {text}; up to 3.{NEWEST_MINOR} is understood"
                    )));
                }
            }
            _ => {}
        }
        Ok(())
    })?;
    Ok(compact_revision)
}

/// Takes a key and its value.
type Each<'e> = &'e mut dyn FnMut(&[u8], &[u8]) -> Result<(), Error>;

/// `records` goes through the bucket `key`.
pub(crate) fn take_history<T>(
    store: &mut Store,
    records: impl FnOnce(Each<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let (mut before, mut spill) = (None, Spill::start()?);
    let found = records(&mut |key, stored| {
        let (revision, tombstone) = revision_of(key)
            .filter(|(revision, _)| Some(*revision) > before)
            .ok_or_else(|| garbled("key", key))?;
        before = Some(revision);
        store.take_record(EtcdRecord { revision, tombstone, stored })?;
        spill.keep_up(store)
    });
    // A failed write first: it is why the store has refused whatever came after.
    spill.wait(store)?;
    found
}

fn take_bucket<S: Source>(
    snapshot: &Reader<S>,
    store: &mut Store,
    name: &str,
    bucket: SystemBucket,
    is_sound: impl Fn(&[u8], &[u8]) -> bool,
) -> Result<(), Error> {
    each_record(snapshot, name, |key, value| match is_sound(key, value) {
        true => {
            store.system_put(bucket, &name_key(key), value)?;
            keep_if_many(store)
        }
        false => Err(garbled(name, key)),
    })
    .map(drop)
}

/// Returns whether there is such a bucket.
pub(crate) fn each_record<S: Source>(
    snapshot: &Reader<S>,
    name: &str,
    mut each: impl FnMut(&[u8], &[u8]) -> Result<(), Error>,
) -> Result<bool, Error> {
    let Some(bucket) = snapshot.bucket(name.as_bytes())? else { return Ok(false) };
    let mut cursor = snapshot.cursor(bucket)?;
    while let Some(entry) = cursor.next()? {
        match entry {
            Entry::Record { key, value } => each(key, value)?,
            Entry::Bucket { name: within, .. } => return Err(garbled(name, within)),
        }
    }
    Ok(true)
}

/// The revision that a key says, and whether it is of a deletion.
fn revision_of(key: &[u8]) -> Option<(Revision, bool)> {
    let (revision, mark) = key.split_at_checked(REVISION_BYTES)?;
    let main = i64::from_be_bytes(*revision.first_chunk()?);
    let sub = i64::from_be_bytes(*revision.last_chunk()?);
    let sound = revision[8] == b'_' && main >= 0 && sub >= 0 && matches!(mark, b"" | b"t");
    sound.then_some((Revision::new(main, sub), mark == b"t"))
}

fn is_lease(id: &[u8], lease: &[u8]) -> bool {
    leasepb::Lease::decode(lease).is_ok_and(|lease| lease.id.to_be_bytes() == id)
}

pub(crate) fn garbled(bucket: &str, key: &[u8]) -> Error {
    let shown = key[..key.len().min(64)].escape_ascii();
    Error::Foreign(format!("its bucket \"{bucket}\" has \"{shown}\", which makes no sense there"))
}
