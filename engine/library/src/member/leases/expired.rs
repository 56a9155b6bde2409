//! Which keys a read must hide, because their leases have expired and their deletions are not published yet.
//!
//! A view gets an [`Expired`] together with its state, so neither changes afterward.

use api::etcdserverpb::Compare;
use base::thresholds::crossed;
use engine::{Contents, Error, KeyRange};
use state::kv::succeeds_among;
use state::lease::{Due, KEY_LEASE_IDS, StoredLease, lease_exists};

use super::deadlines::Moment;
use crate::member::Member;
use crate::thresholds::LEASES_PER_PART;

/// The leases that had expired at one moment. By default there are none. Its methods take the contents of that moment.
#[derive(Clone, Default)]
pub struct Expired(Option<Moment>);

impl Member {
    /// The newest view, and its leases that have expired by now.
    #[inline]
    pub fn current_view(&self) -> (engine::View, Expired) {
        let (view, may_have_expired) = self.view_with_deadline_check();
        if !may_have_expired() {
            return (view, Expired::default());
        }
        let (view, now) = self.deadlines.view_at_now(&self.shared.reader);
        (view, Expired::at(now))
    }

    /// The newest view. Unless the function returns true, none of its leases has expired. So the read of a key
    /// without a lease needs no clock.
    #[inline]
    pub fn view_with_deadline_check(&self) -> (engine::View, impl Fn() -> bool) {
        let deadlines = &self.deadlines;
        // The first deadline rises after a lease's end is published, and falls before a grant is.
        let before = deadlines.first_micros();
        let view = self.reader().view();
        let first = before.into_iter().chain(deadlines.first_micros()).min();
        (view, move || deadlines.has_passed(first))
    }
}

impl Expired {
    pub(super) fn at(moment: Moment) -> Expired {
        Expired(Some(moment))
    }

    /// True only if it has no lease.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// True only if it has no lease that `earlier` lacks.
    pub fn is_same(&self, contents: Contents<'_>, earlier: &Expired) -> Result<bool, Error> {
        let Some(now) = &self.0 else { return Ok(true) };
        let after = match &earlier.0 {
            Some(earlier) if !earlier.keeps_leases() => Due::end_of(earlier.micros),
            _ => Due::default(),
        };
        Ok(now.expired_after(contents, after, 1)?.is_empty())
    }

    /// Whether the keys of this lease are hidden. The lease is 0 for a key without one.
    #[inline]
    pub fn contains(&self, contents: Contents<'_>, lease: i64) -> Result<bool, Error> {
        match &self.0 {
            Some(now) if lease != 0 => {
                Ok(StoredLease::read(contents, lease)?.is_some_and(|lease| now.reveals_expiry(&lease)))
            }
            _ => Ok(false),
        }
    }

    /// Whether a lease exists for a caller: it is stored and has not expired, and a key lease also has a key.
    pub fn is_live(&self, contents: Contents<'_>, lease: i64) -> Result<bool, Error> {
        Ok(lease_exists(contents, lease)?
            && !self.contains(contents, lease)?
            && (!KEY_LEASE_IDS.contains(&lease) || contents.count_lease_keys(lease)? > 0))
    }

    /// Evaluates a compare without the hidden keys.
    pub fn is_true(&self, contents: Contents<'_>, compare: &Compare) -> Result<bool, Error> {
        succeeds_among(contents, compare, |head| Ok(!self.contains(contents, head.lease)?))
    }

    /// The number of hidden keys in a range. It visits the expired keys or the keys of the range, whichever are fewer.
    pub fn count_keys(&self, contents: Contents<'_>, range: &KeyRange) -> Result<u64, Error> {
        let Some(now) = &self.0 else { return Ok(0) };
        let mut steps_left = contents.count(range, 0)?;
        let mut hidden = 0;
        let mut after = Due::default();
        while steps_left > 0 {
            let part = now.expired_after(contents, after, LEASES_PER_PART.get().min(steps_left as usize))?;
            let Some(last) = part.last() else { return Ok(hidden) };
            if after != Due::default() {
                crossed!(LEASES_PER_PART, return Ok(hidden));
            }
            after = *last;
            for due in part {
                steps_left = steps_left.saturating_sub(contents.count_lease_keys(due.id())?.max(1));
                if steps_left == 0 {
                    break;
                }
                let mut in_range = 0;
                contents.visit_lease_keys(due.id(), |key| {
                    in_range += u64::from(range.contains(key));
                    true
                })?;
                // The lease's record decides, as for every other read.
                if in_range > 0 && self.contains(contents, due.id())? {
                    hidden += in_range;
                }
            }
        }

        // Neighbors often share their lease.
        let mut previous = (0, false);
        let mut hidden = 0;
        let mut keys = contents.range(range, 0).heads_only();
        while let Some(item) = keys.try_next()? {
            if item.head.lease != previous.0 {
                previous = (item.head.lease, self.contains(contents, item.head.lease)?);
            }
            hidden += u64::from(previous.1);
        }
        Ok(hidden)
    }

    /// The first of its leases that `contents` still has.
    pub(in crate::member) fn first_leases(
        &self,
        contents: Contents<'_>,
        after: Due,
    ) -> Result<Vec<Due>, Error> {
        self.0
            .as_ref()
            .map_or(Ok(Vec::new()), |now| now.expired_after(contents, after, LEASES_PER_PART.get()))
    }
}
