//! The size of one prefix or child, and the space that this member has reserved in it.

use std::collections::HashMap;
use std::ops::{AddAssign, SubAssign};
use std::time::Duration;

use server_base::admin_api::gravenpb::limit_bound::Measure;

use crate::limiter::limit::Limit;

/// A reservation ends when its key changes. If the write fails, it ends after this many seconds.
pub const RESERVATION_TIME: Duration = Duration::from_secs(2);
/// Below half of a bound, this fraction of it may be in flight without a reservation.
const UNRESERVED_DIVISOR: i64 = 100;
/// The members divide the free space among their writes in flight, plus this fraction of the bound.
const SLACK_DIVISOR: i64 = 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) bytes: i64,
    pub(crate) keys: i64,
}

impl Size {
    pub(crate) fn get(self, measure: Measure) -> i64 {
        if measure == Measure::Keys { self.keys } else { self.bytes }
    }

    /// How much larger this is than `other`.
    pub(crate) fn beyond(self, other: Size) -> Size {
        Size { bytes: (self.bytes - other.bytes).max(0), keys: (self.keys - other.keys).max(0) }
    }
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Size) {
        self.bytes += other.bytes;
        self.keys += other.keys;
    }
}

impl SubAssign for Size {
    fn sub_assign(&mut self, other: Size) {
        self.bytes -= other.bytes;
        self.keys -= other.keys;
    }
}

pub(crate) fn size_bounds(limit: &Limit) -> impl Iterator<Item = (Measure, i64)> {
    let measures = [Measure::Bytes, Measure::Keys].into_iter();
    measures.filter_map(|measure| Some((measure, limit.max(measure)?.cast_signed())))
}

#[derive(Default)]
pub(crate) struct Space {
    pub(crate) used: Size,
    /// Admitted without a reservation since the last change.
    unreserved: Size,
    /// The sum of `reservations`.
    reserved: Size,
    /// By key, the growth, the revision before its write, and when it expires.
    reservations: HashMap<Box<[u8]>, (Size, i64, f64)>,
}

impl Space {
    /// Admits `size` if the bounds are so far away that it does not matter which keys exist.
    pub(crate) fn admit_unreserved(&mut self, limit: &Limit, size: Size) -> bool {
        let mut unreserved = self.unreserved;
        unreserved += size;
        let is_far = size_bounds(limit).all(|(measure, max)| {
            self.used.get(measure) + self.reserved.get(measure) <= max / 2
                && unreserved.get(measure) <= max / UNRESERVED_DIVISOR
        });
        if is_far {
            self.unreserved = unreserved;
        }
        is_far
    }

    /// The bound that `growth` would exceed. A member does not know the others' writes in flight, so its own take only a
    /// share of the free space. A single write may take all of it.
    pub(crate) fn exceeded(&self, limit: &Limit, growth: Size, members: usize) -> Option<Measure> {
        let exceeds = |&(measure, max): &(Measure, i64)| {
            let free = max - self.used.get(measure);
            let share = free.min((free + max / SLACK_DIVISOR) / members.max(1) as i64);
            let reserved = self.reserved.get(measure);
            growth.get(measure) > 0
                && reserved + growth.get(measure) > if reserved > 0 { share } else { free }
        };
        size_bounds(limit).find(exceeds).map(|(measure, _)| measure)
    }

    /// The part of a key's growth that is not reserved yet.
    pub(crate) fn missing(&self, key: &[u8], growth: Size) -> Size {
        self.reservations.get(key).map_or(growth, |(reserved, ..)| growth.beyond(*reserved))
    }

    pub(crate) fn reserve(&mut self, key: &[u8], growth: Size, revision: i64, now: f64) {
        let missing = self.missing(key, growth);
        let (reserved, reserved_at, expires_at) = self.reservations.entry(key.into()).or_default();
        *reserved += missing;
        *reserved_at = revision;
        *expires_at = now + RESERVATION_TIME.as_secs_f64();
        self.reserved += missing;
    }

    pub(crate) fn record_change(&mut self, key: &[u8], change: Size) {
        self.used += change;
        // The bytes of a scan may be estimates.
        if self.used.keys == 0 {
            self.used.bytes = 0;
        }
        self.unreserved = Size::default();
        if !self.reservations.is_empty()
            && let Some((reserved, ..)) = self.reservations.remove(key)
        {
            self.reserved -= reserved;
        }
    }

    /// Ends the reservations of the keys that `has_changed` after their revision.
    pub(crate) fn end_reservations(&mut self, mut has_changed: impl FnMut(&[u8], i64) -> bool) {
        for (_, (reserved, ..)) in self.reservations.extract_if(|key, (_, at, _)| has_changed(key, *at)) {
            self.reserved -= reserved;
        }
    }

    pub(crate) fn expire(&mut self, now: f64) {
        for (_, (reserved, ..)) in self.reservations.extract_if(|_, (.., expires_at)| *expires_at <= now) {
            self.reserved -= reserved;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.used == Size::default() && self.reservations.is_empty()
    }
}
