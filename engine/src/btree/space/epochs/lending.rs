//! The writer's side of the slot pool (`space::slot_pool`): lending free slots, and taking them back.

use std::sync::Arc;

use super::Epochs;
use super::slots::SlotState;
use crate::btree::space::slot_pool::SlotPool;
use crate::mmap::{ArenaSlot, LentSlot};

const MAX_LENT_SLOTS: usize = 2048;
/// With each refill, the target length of the pool falls by at most this fraction.
const TARGET_DECAY_DIVISOR: usize = 16;

pub(super) struct Lender {
    pool: Arc<SlotPool>,
    /// The number of slots that are lent, in the pool or not. They count as free.
    lent: usize,
    /// The length to which the pool is refilled.
    target: usize,
}

impl Lender {
    pub(super) fn new(pool: Arc<SlotPool>) -> Lender {
        Lender { pool, lent: 0, target: 0 }
    }

    pub(super) fn lent_slots(&self) -> usize {
        self.lent
    }
}

impl Epochs {
    /// Lends slots, if some were requested since the last call. The pool gets at least twice as many as were requested.
    pub(crate) fn refill_pool(&mut self) {
        let Lender { pool, lent, target } = &mut self.lender;
        let requested = pool.take_requested();
        if requested == 0 {
            return;
        }
        let decayed = *target - *target / TARGET_DECAY_DIVISOR;
        *target = decayed.max(2 * requested);

        let max_lent = MAX_LENT_SLOTS.min(self.slots.max_spare());
        let mut pooled = pool.slots();
        while pooled.len() < *target && *lent < max_lent {
            // After a failure, the allocation that needs these slots reports the error.
            let Ok(slot) = self.slots.take_free(1) else { return };
            pooled.push(self.slots.arena.lend(slot));
            *lent += 1;
        }
    }

    /// Allocates a lent slot with its contents.
    pub(crate) fn adopt(&mut self, lent: LentSlot) -> ArenaSlot {
        let slot = self.slots.arena.adopt(lent);
        *self.slots.state_mut(slot) = SlotState::NEW;
        self.lender.lent -= 1;
        self.dirty += 1;
        slot
    }

    /// Frees the lent slots that no thread is using.
    pub(super) fn empty_pool(&mut self) {
        let pooled = std::mem::take(&mut *self.lender.pool.slots());
        for lent in pooled {
            // The slot is born and retired in the same epoch, so it is free at once.
            let slot = self.adopt(lent);
            self.retire_slot(slot);
        }
        self.lender.target = 0;
    }
}
