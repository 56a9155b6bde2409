//! Active alarms: their stored form, and the copy that all threads read.
//!
//! Alarms are activated and deactivated through the log, so they are replicated state. As in etcd, each alarm is a key
//! with an empty value.

use std::fmt;
use std::sync::Arc;

use api::etcdserverpb::{AlarmMember, AlarmType};
use arc_swap::ArcSwap;
use engine::{Contents, Store, SystemBucket};
use prost::Message;

/// The active alarms, sorted by type and then by member.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ActiveAlarms(Vec<AlarmMember>);

impl ActiveAlarms {
    /// Reads the stored alarms.
    pub fn load(contents: Contents<'_>) -> Result<ActiveAlarms, engine::Error> {
        let stored = contents.system_range(SystemBucket::Alarm)?.into_iter();
        // The page passed its checksum, so the key decodes.
        let mut alarms: Vec<AlarmMember> =
            stored.filter_map(|(alarm, _)| AlarmMember::decode(alarm).ok()).collect();
        alarms.sort_by_key(|alarm| (alarm.alarm, alarm.member_id));
        Ok(ActiveAlarms(alarms))
    }

    /// Every active alarm.
    pub fn all(&self) -> &[AlarmMember] {
        &self.0
    }

    /// Whether this member has this alarm.
    pub fn has(&self, alarm: &AlarmMember) -> bool {
        self.0.contains(alarm)
    }

    /// Whether any member has an alarm of this kind.
    pub fn any(&self, kind: AlarmType) -> bool {
        self.0.iter().any(|alarm| alarm.alarm == kind as i32)
    }
}

/// Stores an alarm as active.
pub(crate) fn store_alarm(store: &mut Store, alarm: &AlarmMember) -> Result<(), engine::Error> {
    store.system_put(SystemBucket::Alarm, &alarm.encode_to_vec(), b"")
}

/// Removes a stored alarm.
pub(crate) fn remove_alarm(store: &mut Store, alarm: &AlarmMember) -> Result<(), engine::Error> {
    store.system_delete(SystemBucket::Alarm, &alarm.encode_to_vec())?;
    Ok(())
}

/// A shared handle to the current alarms.
#[derive(Clone, Debug, Default)]
pub struct Alarms(Arc<ArcSwap<ActiveAlarms>>);

impl Alarms {
    /// The current alarms.
    pub fn get(&self) -> Arc<ActiveAlarms> {
        self.0.load_full()
    }

    /// Publishes the active alarms.
    pub fn set(&self, raised: Arc<ActiveAlarms>) {
        self.0.store(raised);
    }
}

/// Displays the name of an alarm type, or its number if it is unknown: clients can activate any number.
pub struct AlarmName(pub i32);

impl fmt::Display for AlarmName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match AlarmType::try_from(self.0) {
            Ok(kind) => f.write_str(kind.as_str_name()),
            Err(_) => self.0.fmt(f),
        }
    }
}

/// Displays an alarm as the `Status` RPC does, without a member id of 0.
pub struct StatusText<'a>(pub &'a AlarmMember);

impl fmt::Display for StatusText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AlarmMember { member_id, alarm } = self.0;
        if *member_id != 0 {
            write!(f, "memberID:{member_id} ")?;
        }
        write!(f, "alarm:{}", AlarmName(*alarm))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_alarms_as_etcd_does() {
        let reported = |member_id, alarm| StatusText(&AlarmMember { member_id, alarm }).to_string();
        assert_eq!(reported(8630161756594109333, 1), "memberID:8630161756594109333 alarm:NOSPACE");
        assert_eq!(reported(0, 2), "alarm:CORRUPT");
        assert_eq!(reported(17, 7), "memberID:17 alarm:7");
    }
}
