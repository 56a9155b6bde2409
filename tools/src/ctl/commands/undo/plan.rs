//! Compares the earlier state with the current one, and records the writes that make them equal.
//!
//! The whole plan is made before the first write. So a compaction cannot stop an undo that has begun to write.

use std::collections::{HashMap, HashSet};
use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::time::Duration;

use api::etcdserverpb as pb;
use api::etcdserverpb::lease_client::LeaseClient;
use api::mvccpb::KeyValue;
use bytes::Bytes;
use prost::Message as _;
use server_base::kubernetes;
use sha2::{Digest as _, Sha256};
use tempfile::SpooledTempFile;

use super::super::history::{Events, Prefix, Replayed};
use super::pages::Pages;
use super::report::{Outcome, Report};
use super::scope::Exclusion;
use super::source::Source;
use crate::cli::{Exit, printable};
use crate::ctl::client::Retry;
use crate::ctl::session::Session;

/// A larger plan moves to an unlinked file.
const MAX_PLAN_MEMORY_BYTES: usize = 16 << 20;
const MAX_CACHED_LEASES: usize = 100_000;

/// What happens to a key whose lease in the earlier state no longer exists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpiredLeases {
    Skip,
    Detach,
}

/// What happens to a key that was deleted after the plan's revision.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LaterDeletions {
    Keep,
    Undo,
}

#[derive(Clone, Copy)]
pub(super) struct Rules<'a> {
    /// A key that has changed after this revision is a conflict.
    pub(super) as_of: i64,
    pub(super) expired_leases: ExpiredLeases,
    pub(super) later_deletions: LaterDeletions,
    pub(super) exclusions: &'a [Exclusion],
    /// An exclusion that matches no key is an error. Not for the command of a plan, whose keys may have gone since.
    pub(super) checks_exclusions: bool,
    /// With `--deletion`: the keys to create. All others stay as they are.
    pub(super) only: Option<&'a HashSet<Fingerprint>>,
    /// How long the written keys must stay.
    pub(super) check_for: Duration,
}

/// One guarded write.
#[derive(Clone, prost::Message)]
pub(super) struct Step {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    /// The mod revision that the key must still have; 0 if it must not exist.
    #[prost(int64, tag = "2")]
    pub(super) guard: i64,
    /// `None` deletes the key.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub(super) value: Option<Bytes>,
    #[prost(int64, tag = "4")]
    pub(super) lease: i64,
}

/// Stands for a key in a set, whatever its length.
pub(super) type Fingerprint = [u8; 16];

pub(super) struct Plan {
    /// The cluster's revision that was compared.
    pub(super) revision: i64,
    pub(super) steps: u64,
    pub(super) leases: LeaseCounts,
    /// The keys that were reported as left out.
    pub(super) left_out: HashSet<Fingerprint>,
    /// Each step after its length.
    file: BufReader<SpooledTempFile>,
}

/// Numbers of steps.
#[derive(Clone, Copy, Default, serde::Serialize)]
pub(super) struct LeaseCounts {
    /// The key gets its old lease, which is alive.
    pub(super) attached: u64,
    /// The key gets no lease, because its old one is gone.
    pub(super) detached: u64,
    /// The key is deleted or overwritten, though it belongs to another lease now.
    pub(super) taken: u64,
}

impl Rules<'_> {
    pub(super) fn excludes(&self, key: &[u8]) -> bool {
        self.is_outside(key) || self.exclusions.iter().any(|exclusion| exclusion.matches(key))
    }

    fn is_outside(&self, key: &[u8]) -> bool {
        self.only.is_some_and(|only| !only.contains(&fingerprint(key)))
    }
}

impl Step {
    pub(super) fn outcome(&self) -> Outcome {
        match (&self.value, self.guard) {
            (None, _) => Outcome::Delete,
            (Some(_), 0) => Outcome::Create,
            (Some(_), _) => Outcome::Revert,
        }
    }

    /// Whether the key is already as this step would leave it.
    pub(super) fn is_done(&self, current: Option<&KeyValue>) -> bool {
        self.value.as_ref().map(|value| (value, self.lease)) == current.map(|kv| (&kv.value, kv.lease))
    }
}

impl Plan {
    pub(super) fn make(
        prefix: &Prefix<'_>,
        source: &Source,
        rules: Rules<'_>,
        report: &mut Report,
    ) -> Result<Plan, Exit> {
        let revision = prefix.header()?.revision;
        let deleted = later_deletions(prefix, rules, revision)?;
        let mut earlier_keys = Pages::new(prefix, source.view.as_ref(), source.revision);
        let mut current_keys = Pages::new(prefix, None, revision);
        let mut file = BufWriter::new(SpooledTempFile::new(MAX_PLAN_MEMORY_BYTES));
        let (mut steps, mut leases, mut left_out) = (0, LeaseCounts::default(), HashSet::new());
        let mut expired = HashMap::new();
        let mut unmatched: Vec<_> = rules.exclusions.iter().filter(|_| rules.checks_exclusions).collect();
        for compared in 0_u64.. {
            report.progress.line(|| format!("compared {compared} keys"));
            let keys = earlier_keys.peek()?.into_iter().chain(current_keys.peek()?);
            let Some(key) = keys.map(|kv| &kv.key).min().cloned() else { break };
            let (earlier, current) = (earlier_keys.take(&key), current_keys.take(&key));
            let current = current.as_ref();
            current.map(|current| source.check_descent(current, earlier.as_ref())).transpose()?;
            let mut step = Step {
                key,
                guard: current.map_or(0, |kv| kv.mod_revision),
                lease: earlier.as_ref().map_or(0, |kv| kv.lease),
                value: earlier.map(|kv| kv.value),
            };
            if rules.excludes(&step.key) {
                unmatched.retain(|exclusion| !exclusion.matches(&step.key));
                report.excluded += u64::from(!step.is_done(current) && !rules.is_outside(&step.key));
                continue;
            }
            let is_expired = !step.is_done(current) && has_expired(prefix.session, &mut expired, step.lease)?;
            if is_expired && rules.expired_leases == ExpiredLeases::Detach {
                step.lease = 0;
            }
            if step.is_done(current) {
                continue;
            }
            let is_skipped = is_expired && rules.expired_leases == ExpiredLeases::Skip;
            let is_conflict = step.guard > rules.as_of
                || current.is_some() && rules.only.is_some()
                || current.is_none() && !deleted.is_empty() && deleted.contains(&fingerprint(&step.key));
            let is_terminating = step.value.as_deref().and_then(kubernetes::deletion_timestamp).is_some();
            let reasons = [
                (is_skipped, Outcome::Expired),
                (is_conflict, Outcome::Conflict),
                (is_terminating, Outcome::Terminating),
            ];
            if let Some((_, outcome)) = reasons.into_iter().find(|(applies, _)| *applies) {
                left_out.insert(fingerprint(&step.key));
                report.key(outcome, &step.key);
                continue;
            }
            steps += 1;
            leases.attached += u64::from(step.lease != 0);
            leases.detached += u64::from(is_expired);
            leases.taken += u64::from(current.is_some_and(|kv| kv.lease != 0 && kv.lease != step.lease));
            report.step(&step);
            if report.is_applying {
                let encoded = step.encode_to_vec();
                file.write_all(&encoded.len().to_ne_bytes())
                    .and_then(|()| file.write_all(&encoded))
                    .map_err(failed)?;
            }
        }
        if let Some(Exclusion(pattern)) = unmatched.first() {
            return Err(Exit::bad_args(format_args!(
                "--exclude {} matches no key, now or at revision {}; nothing was changed",
                printable(pattern),
                source.revision
            )));
        }
        let mut file = file.into_inner().map_err(|error| failed(error.into_error()))?;
        file.rewind().map_err(failed)?;
        Ok(Plan { revision, steps, leases, left_out, file: BufReader::new(file) })
    }

    /// Call this `steps` times.
    pub(super) fn next_step(&mut self) -> Result<Step, Exit> {
        let mut length = [0; size_of::<usize>()];
        self.file.read_exact(&mut length).map_err(failed)?;
        let mut encoded = vec![0; usize::from_ne_bytes(length)];
        self.file.read_exact(&mut encoded).map_err(failed)?;
        Step::decode(Bytes::from(encoded)).map_err(|error| failed(error.into()))
    }
}

pub(super) fn fingerprint(key: &[u8]) -> Fingerprint {
    *Sha256::digest(key).first_chunk().expect("a SHA-256 has 32 bytes")
}

/// A missing key has no revision that tells when it was deleted. Only the history does.
fn later_deletions(prefix: &Prefix<'_>, rules: Rules<'_>, until: i64) -> Result<HashSet<Fingerprint>, Exit> {
    let mut deleted = HashSet::new();
    if rules.later_deletions == LaterDeletions::Undo {
        return Ok(deleted);
    }
    let replayed = prefix.replay(rules.as_of, until, Events::Deletions, |events| {
        deleted.extend(events.iter().flat_map(|event| &event.kv).map(|kv| fingerprint(&kv.key)));
        Ok(())
    })?;
    match replayed {
        Replayed::Completely => Ok(deleted),
        Replayed::CompactedAt(_) => Err(Exit::error(format_args!(
            "the changes after the plan's revision {} are compacted, so it is unknown which keys were deleted since. \
             With --recreate-deleted those keys are created too, and all other conflicts are kept",
            rules.as_of
        ))),
    }
}

/// False for the id 0, which means no lease.
pub(super) fn has_expired(session: &Session, cache: &mut HashMap<i64, bool>, id: i64) -> Result<bool, Exit> {
    if id == 0 {
        return Ok(false);
    }
    if let Some(has_expired) = cache.get(&id) {
        return Ok(*has_expired);
    }
    let request = pb::LeaseTimeToLiveRequest { id, keys: false };
    let has_expired = session.unary(Retry::Yes, LeaseClient::lease_time_to_live, &request)?.ttl < 0;
    if cache.len() == MAX_CACHED_LEASES {
        cache.clear();
    }
    cache.insert(id, has_expired);
    Ok(has_expired)
}

fn failed(error: io::Error) -> Exit {
    Exit::error(format_args!(
        "cannot keep the plan in {}: {error}; set TMPDIR",
        std::env::temp_dir().display()
    ))
}
