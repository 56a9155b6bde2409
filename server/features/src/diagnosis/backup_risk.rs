//! The risk of a backup's directory, and its encoding in [`MemberFacts`].
//!
//! A risk is not an alarm: it rejects no request. It is sent in the list of alarms, as `doctor.proto` documents.
//! Only these functions know that.

use server_base::admin_api::gravenpb::{AlarmFacts, MemberFacts};

use crate::backup::Risk;

/// Adds the risk to the facts of its member.
pub fn add_backup_risk(facts: &mut MemberFacts, risk: Risk) {
    facts.alarms.push(AlarmFacts { member_id: facts.member_id, name: alarm_name(risk) });
}

/// The risk that a member reports.
pub(super) fn backup_risk(facts: &MemberFacts) -> Option<Risk> {
    facts.alarms.iter().find_map(|alarm| Risk::ALL.into_iter().find(|risk| alarm_name(*risk) == alarm.name))
}

fn alarm_name(risk: Risk) -> String {
    format!("BACKUP_ON_{}", risk.name().to_uppercase())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::Scrape;

    #[test]
    fn a_risk_in_the_metrics_becomes_the_documented_alarm() {
        for (risk, label, name) in [
            (Risk::Tmpfs, "tmpfs", "BACKUP_ON_TMPFS"),
            (Risk::Overlay, "overlay", "BACKUP_ON_OVERLAY"),
            (Risk::Data, "data", "BACKUP_ON_DATA"),
        ] {
            let id = "etcd_server_id{server_id=\"a\"} 1";
            let text = format!("{id}\ngraven_backup_at_risk{{file_system=\"{label}\"}} 1\n");
            let facts = Scrape::parse(&text).facts(0);
            assert_eq!(facts.alarms, [AlarmFacts { member_id: 10, name: name.to_owned() }]);
            assert_eq!(backup_risk(&facts), Some(risk));
        }
    }
}
