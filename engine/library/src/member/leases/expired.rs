//! Which keys a read must hide, because their leases have expired and their deletions are not published yet.
//!
//! A view gets an [`Expired`] together with its state, so neither changes afterward. A writer takes it from its lessor.
//! A read-only member has only the deadlines in the records (`stored_deadlines.rs`).

use std::sync::Arc;

use api::etcdserverpb::Compare;
use engine::{Contents, Error, KeyRange};
use state::kv::succeeds_among;
use state::lease::{ExpiredList, KEY_LEASE_IDS, Lessor, lease_exists};

use super::stored_deadlines::StoredDeadlines;
use crate::member::Member;

/// The leases that had expired at one moment. By default there are none. Its methods take the contents of that moment.
#[derive(Clone, Default)]
pub struct Expired(Option<Source>);

#[derive(Clone)]
enum Source {
    Listed(ExpiredList),
    /// The leases whose stored deadline is at most this time of the lease clock.
    Stored(Arc<StoredDeadlines>, u64),
}

impl Member {
    /// The newest view, and its leases that have expired by now.
    #[inline]
    pub fn current_view(&self) -> Result<(engine::View, Expired), crate::Error> {
        let (view, may_have_expired) = self.view_with_deadline_check();
        if may_have_expired(&view) { self.view_with_expired() } else { Ok((view, Expired::default())) }
    }

    /// The newest view. Unless the function returns true for it, none of its leases has expired. So the read of a key
    /// without a lease needs no clock.
    #[inline]
    pub fn view_with_deadline_check(&self) -> (engine::View, impl Fn(&engine::View) -> bool) {
        // This comes first, because the lessor forgets a lease that an earlier view still has.
        let first_deadline = self.leases.lessor.first_deadline();
        let may_have_expired = move |view: &engine::View| match &self.leases.stored {
            None => self.leases.lessor.has_passed(first_deadline),
            Some(stored) => stored.may_have_expired(view),
        };
        (self.reader().view(), may_have_expired)
    }

    fn view_with_expired(&self) -> Result<(engine::View, Expired), crate::Error> {
        let Some(stored) = &self.leases.stored else {
            let (view, list) = self.leases.lessor.with_expired(|| self.shared.reader.view());
            return Ok((view, Expired(list.map(Source::Listed))));
        };
        let view = self.shared.reader.view();
        let deadlines = stored.of(&view).map_err(|error| self.read_failed(error))?;
        let source = deadlines.map(|deadlines| {
            let now_micros = stored.now_micros(&deadlines);
            Source::Stored(deadlines, now_micros)
        });
        Ok((view, Expired(source)))
    }
}

impl Expired {
    /// For the thread that applies, and for an exclusive transaction.
    #[inline]
    pub(in crate::member) fn now(lessor: &Lessor) -> Expired {
        if !lessor.has_passed(lessor.first_deadline()) {
            return Expired::default();
        }
        let ((), list) = lessor.with_expired(|| ());
        Expired(list.map(Source::Listed))
    }

    /// True only if it has no lease.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// True only if both have the same leases.
    pub fn is_same(&self, other: &Expired) -> bool {
        match (&self.0, &other.0) {
            (None, None) => true,
            (Some(Source::Listed(own)), Some(Source::Listed(other))) => own.is_same(other),
            _ => false,
        }
    }

    /// Whether the keys of this lease are hidden. The lease is 0 for a key without one.
    #[inline]
    pub fn contains(&self, contents: Contents<'_>, lease: i64) -> Result<bool, Error> {
        match &self.0 {
            None => Ok(false),
            Some(_) if lease == 0 => Ok(false),
            Some(Source::Listed(list)) => Ok(list.contains(lease)),
            Some(Source::Stored(deadlines, now_micros)) => {
                Ok(deadlines.needs_lookups(contents, 1, *now_micros)?
                    && deadlines.micros_of(contents, lease)?.is_some_and(|micros| micros <= *now_micros))
            }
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

    /// The number of hidden keys in a range. It visits the expired leases or the keys of the range, whichever are
    /// fewer.
    pub fn count_keys(&self, contents: Contents<'_>, range: &KeyRange) -> Result<u64, Error> {
        let Some(source) = &self.0 else { return Ok(0) };
        let stored_keys = contents.count(range, 0)?;
        let max_leases = match source {
            Source::Listed(list) => list.len() as u64,
            Source::Stored(deadlines, now_micros) => {
                if !deadlines.needs_lookups(contents, stored_keys, *now_micros)? {
                    return Ok(0);
                }
                contents.count_leased_keys()?
            }
        };

        let mut hidden = 0;
        if stored_keys <= max_leases {
            let mut keys = contents.range(range, 0).heads_only();
            while let Some(item) = keys.try_next()? {
                hidden += u64::from(self.contains(contents, item.head.lease)?);
            }
            return Ok(hidden);
        }
        for id in self.ids(contents)? {
            contents.visit_lease_keys(id, |key| {
                hidden += u64::from(range.contains(key));
                true
            })?;
        }
        Ok(hidden)
    }

    /// Some of them may be revoked already.
    pub(in crate::member) fn ids(&self, contents: Contents<'_>) -> Result<Vec<i64>, Error> {
        match &self.0 {
            None => Ok(Vec::new()),
            Some(Source::Listed(list)) => Ok(list.ids()),
            Some(Source::Stored(deadlines, now_micros)) => deadlines.ids_until(contents, *now_micros),
        }
    }
}
