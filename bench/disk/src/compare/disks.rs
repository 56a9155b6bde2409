//! The reports to compare, their names, and where their settings differ.

use bench::measure::printable;
use bench::measure::units::{number, percent};

use super::ranking::{self, Better, Row, Value};
use crate::document::Document;

/// A run that had no CPU for more of its time shows only how fast its disk is at least.
const MAX_PAUSED_SHARE: f64 = 0.1;

/// A report and its column heading.
pub(super) struct Disk {
    pub(super) name: String,
    pub(super) document: Document,
}

impl Disk {
    /// The heading, with the drive if the report names it.
    pub(super) fn title(&self) -> String {
        match self.document.setup {
            Some(_) => format!("{}: {}", self.name, self.document.drive_name()),
            None => self.name.clone(),
        }
    }

    /// The share of the time without a CPU, if it is too large.
    fn starved_share(&self) -> Option<f64> {
        let check = self.document.check.as_ref().map(|check| &check.pauses);
        let over_time = self.document.over_time.as_ref().and_then(|time| time.pauses.as_ref());
        let share = check.into_iter().chain(over_time).map(|pauses| pauses.share).fold(0.0, f64::max);
        (share > MAX_PAUSED_SHARE).then_some(share)
    }

    fn unreliability(&self) -> Option<&'static str> {
        let loses_writes = self.document.check.as_ref().is_some_and(|check| check.lost_writes.is_some());
        let is_doubted = self.document.check.as_ref().is_some_and(|check| check.syncs_doubted);
        let is_buffered =
            self.document.endurance.as_ref().is_some_and(|results| results.write_doubt.is_some());
        self.document
            .quick
            .then_some("is a quick run")
            .or(loses_writes.then_some("can lose acknowledged writes"))
            .or(is_doubted.then_some("may drop its syncs"))
            .or(is_buffered.then_some("may have measured the page cache"))
    }
}

pub(super) fn row(
    disks: &[Disk],
    name: &str,
    better: Better,
    value: impl Fn(&Document) -> Option<Value>,
) -> Row {
    let values = disks.iter().map(|disk| match value(&disk.document) {
        Some(Value::Figure(text, _)) if disk.unreliability().is_some() => Value::plain(text),
        Some(Value::Figure(text, [low, high])) if disk.starved_share().is_some() => match better {
            Better::Higher => Value::Figure(text, [low, f64::INFINITY]),
            Better::Lower => Value::Figure(text, [0.0, high]),
        },
        value => value.unwrap_or(Value::None),
    });
    Row { name: name.to_owned(), values: values.collect(), better: Some(better) }
}

/// A row that is not ranked.
pub(super) fn text_row(disks: &[Disk], name: &str, text: impl Fn(&Document) -> Option<String>) -> Row {
    row(disks, name, Better::Higher, |document| text(document).map(Value::plain))
}

/// The value for each disk that has one, unless all are the same.
pub(super) fn difference(disks: &[Disk], setting: impl Fn(&Document) -> Option<String>) -> Option<String> {
    ranking::difference(disks.iter().filter_map(|disk| Some((disk.name.as_str(), setting(&disk.document)?))))
}

/// The nodes of each verdict, unless all are the same.
pub(super) fn node_difference(disks: &[Disk]) -> Option<String> {
    difference(disks, |document| Some(number(f64::from(document.check.as_ref()?.nodes))))
}

/// What decides the rates of `endure`, beside the drive.
pub(super) fn endure_settings(document: &Document) -> Option<String> {
    let endurance = document.endurance.as_ref()?;
    let load = endurance.main_load()?;
    let files = endurance.files.map_or(String::new(), |files| match files.fill_percent {
        Some(percent) => format!(", {} % full", number(percent.round())),
        None => format!(", in {}", bench::measure::units::bytes(files.bytes)),
    });
    let cached = if load.direct == Some(false) { ", without O_DIRECT" } else { "" };
    Some(format!("{}{files}{cached}", load.title()))
}

pub(super) fn warnings(disks: &[Disk]) -> Vec<String> {
    let unreliable =
        |disk: &Disk| Some(format!("{} {}, so it is not ranked.", disk.name, disk.unreliability()?));
    let mut lines = Vec::from_iter(disks.iter().filter_map(unreliable));
    lines.extend(disks.iter().filter_map(|disk| {
        let share = percent(disk.starved_share()?);
        Some(format!("{} had no CPU for {share} of the time, so no other disk gets a star.", disk.name))
    }));
    let loads = difference(disks, endure_settings);
    lines.extend(loads.map(|loads| format!("The loads differ, so their rates get no star ({loads}).")));
    lines.extend(node_difference(disks).map(|nodes| {
        format!("The nodes differ, so the p99 of a write and the wear get no star ({nodes}). The curves do not depend on them.")
    }));
    let verdicts = difference(disks, |document| Some(document.verdict.as_ref()?.sizes.first()?.name.clone()));
    lines.extend(verdicts.map(|names| format!("The verdicts are for different requirements ({names}).")));
    let systems = difference(disks, |document| fact(document, "file system"));
    lines.extend(
        systems
            .map(|names| format!("The file systems differ, and the figures include their work ({names}).")),
    );
    lines.iter().map(|line| printable(line)).collect()
}

pub(super) fn fact(document: &Document, name: &str) -> Option<String> {
    document.facts().into_iter().find(|fact| fact.name == name).map(|fact| fact.value)
}
