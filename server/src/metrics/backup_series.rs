//! `graven_backup_*`: the state of the continuous backup.

use std::fmt::Write as _;

use features::backup::{Backup, Health, Risk};

use super::Metrics;

pub(super) type BackupReader = Box<dyn Fn() -> (Health, Option<Risk>) + Send + Sync>;

impl Metrics {
    /// Reports this backup from now on. A member has at most one.
    pub(crate) fn attach_backup(&self, backup: &Backup) {
        let (health, risk) = (backup.health_reader(), backup.risk_reader());
        self.backup.get_or_init(|| Box::new(move || (health(), risk())));
    }

    /// `None` without `--backup-url`.
    pub(crate) fn backup(&self) -> Option<(Health, Option<Risk>)> {
        self.backup.get().map(|read| read())
    }
}

pub(super) fn render_health(health: Health, text: &mut String) {
    let age = health.restorable.map_or("+Inf".to_owned(), |mark| mark.time.age().as_secs_f64().to_string());
    let revision = health.restorable.map_or(0, |mark| mark.revision);
    let families: [(&str, &dyn std::fmt::Display, &str); 9] = [
        ("age_seconds", &age, "Age of the newest state that can be restored."),
        ("revision", &revision, "The newest revision that can be restored."),
        ("healthy", &u8::from(health.is_healthy), "Whether the backup is recent and its store responds."),
        ("is_writer", &u8::from(health.is_writer), "Whether this member writes the backup."),
        ("buffered_bytes", &health.buffered_bytes, "Changes in memory that are not known to be backed up."),
        ("written_bytes_total", &health.written_bytes, "Bytes sent to the backup, after compression."),
        ("checkpoints_total", &health.checkpoints, "Checkpoints written to the backup."),
        ("failures_total", &health.failures, "Rounds of the backup that ended with an error."),
        ("gaps_total", &health.gaps, "Times that the backup restarted after a gap."),
    ];
    for (name, value, help) in families {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        let name = format!("graven_backup_{name}");
        writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}")
            .expect("writing to a String cannot fail");
    }
}

pub(super) fn render_risk(found: Option<Risk>, text: &mut String) {
    let name = "graven_backup_at_risk";
    let help = "Whether the backup's directory is on a file system that is lost together with the member.";
    text.push_str(&format!("# HELP {name} {help}\n# TYPE {name} gauge\n"));
    for risk in Risk::ALL {
        let (label, value) = (risk.name(), u8::from(found == Some(risk)));
        text.push_str(&format!("{name}{{file_system=\"{label}\"}} {value}\n"));
    }
}
