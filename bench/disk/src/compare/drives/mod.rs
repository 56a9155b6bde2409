//! Compares reports of `graven-bench ssd`.

mod page;
mod rows;

use bench::measure::{Table, printable};
use bench::ssd::report::{Ending, Report};
pub(super) use page::page;

use super::ranking::{self, Row};

/// A report and its column heading.
pub(super) struct Drive {
    pub(super) name: String,
    pub(super) report: Report,
}

impl Drive {
    fn title(&self) -> String {
        format!("{}: {}", self.name, self.report.drive_name())
    }

    /// Why the drive is not ranked.
    fn unreliability(&self) -> Option<&'static str> {
        let has_failed = self.report.ending == Ending::Failed;
        has_failed.then_some("failed").or(self.report.loses_writes.then_some("can lose acknowledged writes"))
    }
}

pub(super) fn tables(drives: &[Drive]) -> Vec<Table> {
    let all = [rows::commits(drives), rows::reads(drives), rows::ceilings(drives)];
    all.into_iter().filter_map(|rows| table(drives, rows)).collect()
}

fn table(drives: &[Drive], rows: Vec<Row>) -> Option<Table> {
    (!rows.is_empty()).then(|| ranking::table(drives.iter().map(|drive| drive.name.as_str()), rows))
}

/// The sentences below the tables.
pub(super) fn lines(drives: &[Drive]) -> Vec<String> {
    let setup =
        |drive: &Drive| format!("{}: {}", drive.name, drive.report.setup.line().trim_start_matches("Disk: "));
    drives.iter().map(setup).chain(warnings(drives)).collect()
}

fn warnings(drives: &[Drive]) -> Vec<String> {
    let mut lines = Vec::new();
    for drive in drives {
        let Drive { name, report } = drive;
        lines.extend(bench::ssd::page::warnings(report).iter().map(|line| format!("{name}: {line}")));
        lines.extend(drive.unreliability().map(|why| format!("{name} {why}, so it is not ranked.")));
    }
    let callers = difference(drives, fixed_callers);
    lines.extend(
        callers.map(|flags| format!("The flags differ, so the store's rates get no star ({flags}).")),
    );
    let cpus = difference(drives, |report| report.settings.cpus.to_string());
    lines.extend(cpus.map(|counts| format!("The numbers of CPUs differ ({counts}).")));
    let systems = difference(drives, file_system);
    lines.extend(
        systems
            .map(|names| format!("The file systems differ, and the figures include their work ({names}).")),
    );
    if drives.iter().any(|drive| drive.report.best_rows().any(|row| rows::is_of_machine(row.limit))) {
        lines.push(
            "Where the CPU or a cgroup is the limit, that drive's own speed is unknown, so no other drive gets a star."
                .to_owned(),
        );
    }
    lines.iter().map(|line| printable(line)).collect()
}

/// The value of each drive, unless all are the same.
fn difference(drives: &[Drive], setting: impl Fn(&Report) -> String) -> Option<String> {
    ranking::difference(drives.iter().map(|drive| (drive.name.as_str(), setting(&drive.report))))
}

/// `--stores` and `--threads`, which keep a run from finding its highest rate.
fn fixed_callers(report: &Report) -> String {
    let flags = [("--stores", report.settings.stores), ("--threads", report.settings.threads)];
    let given =
        Vec::from_iter(flags.iter().filter_map(|(flag, count)| Some(format!("{flag} {}", (*count)?))));
    if given.is_empty() { "no --stores or --threads".to_owned() } else { given.join(" ") }
}

fn file_system(report: &Report) -> String {
    let fact = report.setup.facts().into_iter().find(|fact| fact.name == "file system");
    fact.map(|fact| fact.value).unwrap_or_default()
}
