//! The reference model of the store: maps and a full history, sharing no code with the server.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::request::{GUEST, KEYS, Key, ROOT, Request};

/// A put, or a deletion if the value is `None`.
pub(super) type Change = (Bytes, Option<Bytes>);

fn change(key: Key, value: Option<Bytes>) -> Change {
    (vec![key].into(), value)
}

#[derive(Default)]
pub(super) struct Model {
    /// The changes of each revision, starting at 2.
    history: Vec<Vec<Change>>,
    /// Each key's mod revision and lease.
    keys: BTreeMap<Bytes, (i64, i64)>,
    /// Each lease's TTL.
    pub(super) leases: BTreeMap<i64, i64>,
    pub(super) compacted: i64,
    users: BTreeSet<&'static str>,
    has_guest_role: bool,
    with_role: BTreeSet<&'static str>,
    permitted: BTreeSet<Key>,
    pub(super) is_auth_enabled: bool,
}

impl Model {
    pub(super) fn revision(&self) -> i64 {
        self.history.len() as i64 + 1
    }

    pub(super) fn changes_at(&self, revision: i64) -> &[Change] {
        &self.history[revision as usize - 2]
    }

    pub(super) fn value_at(&self, key: &[u8], revision: i64) -> Option<&[u8]> {
        let mut changes = self.history[..revision as usize - 1].iter().flatten();
        changes.rfind(|(changed, _)| changed == key)?.1.as_deref()
    }

    /// Zero if the key does not exist.
    pub(super) fn create_revision(&self, key: &[u8]) -> i64 {
        let existing =
            (2..=self.revision()).rev().take_while(|revision| self.value_at(key, *revision).is_some());
        existing.last().unwrap_or(0)
    }

    pub(super) fn changed(&self, key: Key) -> i64 {
        self.keys.get(&[key][..]).map_or(0, |(revision, _)| *revision)
    }

    pub(super) fn admits_guest(&self, key: Key) -> bool {
        !self.is_auth_enabled || self.permitted.contains(&key) || self.permitted.contains(&(key - 1))
    }

    /// Whether a revocation without a user is rejected.
    pub(super) fn protects(&self, lease: i64) -> bool {
        self.is_auth_enabled && self.keys.values().any(|(_, of)| *of == lease)
    }

    /// The next auth request, chosen so that authentication is toggled and the guest gains and loses permissions.
    pub(super) fn next_auth_step(&self, key: Key) -> Request {
        match [ROOT, GUEST].into_iter().find(|user| !self.with_role.contains(user)) {
            Some(user) if !self.users.contains(user) => Request::AddUser(user),
            Some(GUEST) if !self.has_guest_role => Request::AddGuestRole,
            Some(user) => Request::GrantRole(user),
            None if !self.is_auth_enabled => Request::EnableAuth,
            None if key == KEYS.start => Request::DisableAuth,
            None if self.permitted.contains(&key) => Request::RevokePermission(key),
            None => Request::GrantPermission(key),
        }
    }

    /// Returns whether the request succeeds.
    pub(super) fn apply(&mut self, request: Request) -> bool {
        match request {
            Request::Put { key, value, lease } => {
                return self.try_write(vec![change(key, Some(value))], lease);
            }
            Request::GuestPut { key, .. } if !self.admits_guest(key) => return false,
            Request::PutAndReadOld { revision, .. } if revision < self.compacted => return false,
            Request::GuestPut { key, value } | Request::PutAndReadOld { key, value, .. } => {
                self.write(vec![change(key, Some(value))], 0)
            }
            Request::Delete(key) => self.write(vec![change(key, None)], 0),
            Request::Swap { key, revision, value } if self.changed(key) == revision => {
                self.write(vec![change(key, Some(value)), change(key + 1, None)], 0);
            }
            Request::Compact(revision) if revision <= self.compacted || revision > self.revision() => {
                return false;
            }
            Request::Compact(revision) => self.compacted = revision,
            Request::Grant { lease, ttl } => _ = self.leases.insert(lease, ttl),
            Request::Revoke(lease) => {
                let attached = self.keys.iter().filter(|(_, (_, of))| *of == lease);
                self.write(attached.map(|(key, _)| (key.clone(), None)).collect(), 0);
                return self.leases.remove(&lease).is_some();
            }
            Request::AddUser(user) => return self.users.insert(user),
            Request::AddRootWithPassword => return self.users.insert(ROOT),
            Request::LogInAsRoot => return self.is_auth_enabled,
            Request::AddGuestRole => return !std::mem::replace(&mut self.has_guest_role, true),
            Request::GrantRole(user) => _ = self.with_role.insert(user),
            Request::GrantPermission(key) => _ = self.permitted.insert(key),
            Request::RevokePermission(key) => return self.permitted.remove(&key),
            Request::EnableAuth => self.is_auth_enabled = true,
            Request::DisableAuth => self.is_auth_enabled = false,
            Request::Swap { .. } | Request::ListAlarms => {}
        }
        true
    }

    /// Fails if the lease does not exist.
    pub(super) fn try_write(&mut self, changes: Vec<Change>, lease: i64) -> bool {
        let is_valid = lease == 0 || self.leases.contains_key(&lease);
        if is_valid {
            self.write(changes, lease);
        }
        is_valid
    }

    fn write(&mut self, mut changes: Vec<Change>, lease: i64) {
        let revision = self.revision() + 1;
        changes.retain(|(key, value)| match value {
            Some(_) => {
                self.keys.insert(key.clone(), (revision, lease));
                true
            }
            None => self.keys.remove(key).is_some(),
        });
        if !changes.is_empty() {
            self.history.push(changes);
        }
    }
}
