//! The risk of a backup's directory, and its encoding in [`MemberFacts`].
//!
//! A risk is not an alarm: it rejects no request. It is sent in the list of alarms, as `doctor.proto` documents.
//! Only this file knows that.

use server_base::admin_api::gravenpb::{AlarmFacts, MemberFacts};

/// A file system on which a backup is lost together with its member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupRisk {
    /// A file system in memory.
    Tmpfs,
    /// A container's own file system.
    Overlay,
    /// The file system of the data directory.
    Data,
}

impl BackupRisk {
    /// Each risk with its label in `graven_backup_at_risk`, and its name in the facts.
    const NAMES: [(BackupRisk, &str, &str); 3] = [
        (BackupRisk::Tmpfs, "tmpfs", "BACKUP_ON_TMPFS"),
        (BackupRisk::Overlay, "overlay", "BACKUP_ON_OVERLAY"),
        (BackupRisk::Data, "data", "BACKUP_ON_DATA"),
    ];

    pub(crate) fn from_label(label: &str) -> Option<BackupRisk> {
        Self::NAMES.into_iter().find_map(|(risk, known, _)| (known == label).then_some(risk))
    }

    /// The risk that a member reports.
    pub(crate) fn of(facts: &MemberFacts) -> Option<BackupRisk> {
        facts.alarms.iter().find_map(|alarm| {
            Self::NAMES.into_iter().find_map(|(risk, _, name)| (name == alarm.name).then_some(risk))
        })
    }

    /// Adds the risk to the facts of its member.
    pub fn add_to(self, facts: &mut MemberFacts) {
        let name = Self::NAMES[self as usize].2.to_owned();
        facts.alarms.push(AlarmFacts { member_id: facts.member_id, name });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::Scrape;

    #[test]
    fn a_risk_in_the_metrics_becomes_the_documented_alarm() {
        for (risk, label, name) in [
            (BackupRisk::Tmpfs, "tmpfs", "BACKUP_ON_TMPFS"),
            (BackupRisk::Overlay, "overlay", "BACKUP_ON_OVERLAY"),
            (BackupRisk::Data, "data", "BACKUP_ON_DATA"),
        ] {
            let id = "etcd_server_id{server_id=\"a\"} 1";
            let text = format!("{id}\ngraven_backup_at_risk{{file_system=\"{label}\"}} 1\n");
            let facts = Scrape::parse(&text).facts(0);
            assert_eq!(facts.alarms, [AlarmFacts { member_id: 10, name: name.to_owned() }]);
            assert_eq!(BackupRisk::of(&facts), Some(risk));
        }
    }
}
