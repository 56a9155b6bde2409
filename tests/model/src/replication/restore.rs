//! A disk or a record that is restored from a backup. Unlike a lost disk, it looks intact to its member.
//!
//! | restored | loses nothing if |
//! |---|---|
//! | a disk | the other member is alone at that time, and has synced the entries that it has sent |
//! | the disk of a member that is alone | the copy ends before the mark, and its peer knows the record and does not lead |
//! | the record | the first member to read it has seen a later version, and retires it before the other reads it |
//!
//! No compare-and-swap is in flight across the restore of a record. With `has_any_restore` these conditions are left
//! out, and writes are lost.

use super::raft::require;
use super::record::{Record, Store};
use super::{Member, Members, Replication, State, has};
use crate::rules::Rule;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Backups {
    disk: DiskBackup,
    /// Of the first witness.
    record: RecordBackup,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum DiskBackup {
    #[default]
    None,
    Taken {
        id: u8,
        member: Member,
    },
    Restored {
        is_before_mark: bool,
    },
}

/// The members in `newer` have seen a later version than the backup's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum RecordBackup {
    #[default]
    None,
    Current,
    Outdated {
        record: Record,
        newer: Members,
    },
    Restored {
        newer: Members,
        is_noticed: bool,
    },
    Retired,
}

impl Backups {
    pub(super) fn has_restored(&self) -> bool {
        matches!(self.disk, DiskBackup::Restored { .. })
            || matches!(self.record, RecordBackup::Restored { .. } | RecordBackup::Retired)
    }

    pub(super) fn retire_record(&mut self) {
        self.record = RecordBackup::Retired;
    }

    /// Call this with the record that a write replaces.
    pub(super) fn on_write(&mut self, witness: usize, record: Record) {
        if witness == 0 && self.record == RecordBackup::Current {
            self.record = RecordBackup::Outdated { record, newer: 0 };
        }
    }

    pub(super) fn on_seen(&mut self, witness: usize, id: usize) {
        if let (0, RecordBackup::Outdated { newer, .. }) = (witness, &mut self.record) {
            *newer |= 1 << id;
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum RestoreStep {
    BackUpDisk,
    RestoreDisk,
    BackUpRecord,
    RestoreRecord,
    NoticeOlderRecord,
}

impl Replication {
    pub(super) fn restore_steps(&self, state: &State, id: usize, add: &mut impl FnMut(RestoreStep)) {
        match state.backups.disk {
            DiskBackup::None if self.has_restored_disk => add(RestoreStep::BackUpDisk),
            DiskBackup::Taken { id: owner, .. } if usize::from(owner) == id => add(RestoreStep::RestoreDisk),
            _ => {}
        }
        match state.backups.record {
            RecordBackup::None if self.has_restored_record && id == 0 => add(RestoreStep::BackUpRecord),
            RecordBackup::Outdated { .. } if id == 0 => add(RestoreStep::RestoreRecord),
            RecordBackup::Restored { newer, .. } if has(newer, id) => add(RestoreStep::NoticeOlderRecord),
            _ => {}
        }
    }

    pub(super) fn step_restore(&self, state: &mut State, id: usize, step: RestoreStep) -> Option<()> {
        match (step, state.backups.disk, state.backups.record) {
            (RestoreStep::BackUpDisk, ..) => {
                let member = self.restarted(state.members[id], false);
                state.backups.disk = DiskBackup::Taken { id: id as u8, member };
            }
            (RestoreStep::RestoreDisk, DiskBackup::Taken { member, .. }, _) => {
                let alone = self.members_that(|other| {
                    let other = &state.members[other];
                    self.is_alone(other) && other.disk == other.log
                });
                let is_before_mark = self.is_alone(&state.members[id])
                    && self.members_that(|other| state.led_by(other).is_some()) == 1 << id
                    && member.disk.rank() < state.stores[0].record.mark;
                require(alone & !(1 << id) != 0 || is_before_mark || self.has_any_restore)?;
                state.restart(id, member);
                state.backups.disk = DiskBackup::Restored { is_before_mark };
            }
            (RestoreStep::BackUpRecord, ..) => state.backups.record = RecordBackup::Current,
            (RestoreStep::RestoreRecord, _, RecordBackup::Outdated { record, newer }) => {
                state.stores[0] = Store { record, ..Store::default() };
                state.backups.record = RecordBackup::Restored { newer, is_noticed: false };
            }
            (RestoreStep::NoticeOlderRecord, _, RecordBackup::Restored { newer, .. }) => {
                require(self.follows(Rule::DistrustOlderRecord))?;
                state.backups.record = if self.follows(Rule::RetireOlderRecord) {
                    RecordBackup::Retired
                } else {
                    RecordBackup::Restored { newer, is_noticed: true }
                };
            }
            _ => return None,
        }
        Some(())
    }

    /// Rule election-needs-accepted-log. Members may not know the record, so nothing else relies on it.
    pub(super) fn may_elect_together(&self, state: &State, members: [usize; 2]) -> bool {
        let is_accepted =
            |id: usize| self.accepts_log(state.stores[0].record, id, state.members[id].log.rank());
        state.backups.disk != (DiskBackup::Restored { is_before_mark: true })
            || !self.follows(Rule::ElectionNeedsAcceptedLog)
            || members.into_iter().any(is_accepted)
    }

    /// `None` if the member does not trust the record, or would be the first to read a restored one.
    pub(super) fn trusted_record(&self, state: &State, id: usize, witness: usize) -> Option<Record> {
        match state.backups.record {
            _ if witness != 0 => {}
            RecordBackup::None | RecordBackup::Current | RecordBackup::Outdated { .. } => {}
            RecordBackup::Restored { newer, .. } if has(newer, id) => {
                require(!self.follows(Rule::DistrustOlderRecord))?;
            }
            RecordBackup::Restored { is_noticed, .. } => require(is_noticed || self.has_any_restore)?,
            RecordBackup::Retired => return None,
        }
        Some(state.stores[witness].record)
    }
}
