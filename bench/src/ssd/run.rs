//! The stages of a run, and the remarks on their results.

use std::time::Duration;

use base::host::Cgroups;

use crate::measure::units::{bytes, number};
use crate::measure::{
    BLOCK, DirOwner, DirectIo, Error, Progress, Reserve, Result, SpaceGuard, SpaceNeed, Stop, Storage,
    WorkDir, check_outputs, guard, machine, note,
};
use crate::ssd::bus_error::clean_up_after_bus_error;
use crate::ssd::limit::{Ceilings, MAX_SHARE};
use crate::ssd::plan::{Plan, Resources};
use crate::ssd::reads::{Readers, Source};
use crate::ssd::report::{DeviceLoad, Ending, Load, MIN_RELIABLE_SECONDS, Report, Settings};
use crate::ssd::session::Session;
use crate::ssd::usage::{Machine, Usage};
use crate::ssd::{Arguments, ceilings, commits, reads};

const OWNER: DirOwner = DirOwner { program: "graven-bench", option: "another DIR" };
/// The shares of the run's time at which the commits and the reads end.
const END_OF_COMMITS: f64 = 0.67;
const END_OF_READS: f64 = 0.96;
/// A stage gets at least this share of the run for all sizes, even if earlier ones have taken too long.
const MIN_STAGE_SHARE: f64 = 0.15;
/// A drive has left its cache if its rate of writes has fallen below this share.
const FALL_SHARE: f64 = 0.7;
/// The file system's own writes add less than this to those of the process.
const MAX_DEVICE_FACTOR: f64 = 1.3;
const MAX_METADATA_BYTES: f64 = (32 << 20) as f64;

/// Measures, removes its files, and returns the report with the error that has ended the run.
///
/// # Errors
/// Without a report, if the run was rejected before it began.
pub fn run(arguments: &Arguments) -> Result<(Report, Result<()>)> {
    let dir = &arguments.dir;
    guard::check_dir(dir, arguments.allow_tmpfs)?;
    guard::check_no_member(dir)?;
    check_outputs([("--json", arguments.json.as_deref()), ("--html", arguments.html.as_deref())])?;
    let stop = Stop::listen()?;
    // This comes before the plan, because it frees the space that a killed run has left.
    let work = WorkDir::create(dir, OWNER)?;
    let (guard, groups) = (SpaceGuard::new(dir, Reserve::Small), Cgroups::own());
    let plan = plan(arguments, &guard, &groups)?;
    // No other thread exists yet. An eighth keeps the free memory of all arenas below a 32nd of the memory.
    server_base::allocator::configure(plan.memory_bytes / 8);
    clean_up_after_bus_error(work.path())?;

    let machine = Machine::of(dir, &groups);
    let mut report = Report { settings: settings(&plan, &machine), ..Report::new(dir) };
    note(plan.announcement());
    let progress = Progress::new(2 + 2 * plan.value_bytes.len());
    let mut session = Session::new(&plan, machine, &work, guard, stop, progress);
    let mut ceilings = Ceilings::default();
    report.too_short_for_cache = true;
    let result = DirectIo::probe(work.path()).and_then(|direct_io| {
        let storage = Storage::of(dir);
        report.loses_writes = storage.memory.is_some() || storage.dropped_syncs.is_some();
        report.may_read_a_cache = direct_io != DirectIo::Verified;
        report.remarks.extend(remarks_on_storage(&storage, &direct_io));
        measure(&mut session, &direct_io, &mut ceilings, &mut report)
    });

    report.ceilings = ceilings.all;
    report.seconds = session.elapsed().as_secs_f64();
    report.written_bytes = session.written_bytes();
    (report.ending, report.error) = match &result {
        Ok(()) => (Ending::Complete, None),
        Err(Error::Interrupted) => (Ending::Interrupted, None),
        Err(error) => (Ending::Failed, Some(public_text(error, arguments))),
    };
    report.remarks.extend(remark_on_other_writes(&session.usage()));
    let remarks = remarks_on_results(&report);
    report.remarks.extend(remarks);
    Ok((report, result))
}

fn plan(arguments: &Arguments, guard: &SpaceGuard, groups: &Cgroups) -> Result<Plan> {
    let of_machine = Some(machine::memory_bytes()).filter(|bytes| *bytes > 0);
    let resources = Resources {
        memory_bytes: of_machine.into_iter().chain(groups.memory_limit()).min().unwrap_or(1 << 30),
        free_bytes: guard.max_peak_bytes()?,
        writable_bytes: guard.max_written_bytes(),
    };
    let plan = Plan::new(arguments, resources)?;
    let need = SpaceNeed::new_files(plan.space_bytes, plan.write_bytes);
    let remedy = if plan.space_bytes > resources.free_bytes {
        "free some space, or give a smaller --space"
    } else {
        "free some space, or give a smaller --write"
    };
    guard.check(need, remedy)?;
    Ok(plan)
}

fn settings(plan: &Plan, machine: &Machine) -> Settings {
    let resources = machine.resources();
    let quota = resources.quota_cpus.map(|cpus| format!("{} CPUs", number(cpus)));
    Settings {
        value_bytes: plan.value_bytes.clone(),
        stores: plan.stores,
        threads: plan.threads_per_store,
        space_bytes: plan.space_bytes,
        max_written_bytes: plan.write_bytes,
        max_seconds: plan.time.as_secs_f64(),
        cpus: resources.cpus,
        memory_bytes: plan.memory_bytes,
        cgroup_limits: resources.io_limits.into_iter().map(|(_, name)| name).chain(quota).collect(),
    }
}

/// `ceilings` and `report` have what was measured, also after an error.
fn measure(
    session: &mut Session<'_>,
    direct_io: &DirectIo,
    ceilings: &mut Ceilings,
    report: &mut Report,
) -> Result<()> {
    let plan = session.plan;
    session.progress.stage("the device's ceilings");
    let depths: Vec<usize> = Readers::all(plan).into_iter().map(Readers::depth).collect();
    ceilings::measure(session, direct_io, &depths, ceilings)?;

    for (done, &value_bytes) in plan.value_bytes.iter().enumerate() {
        session.progress.stage(&format!("commits of {}", bytes(value_bytes)));
        let time = time_of_size(session, END_OF_COMMITS, done);
        commits::measure(session, ceilings, value_bytes, time, &mut report.rows)?;
    }
    for (done, &value_bytes) in plan.value_bytes.iter().enumerate() {
        session.progress.stage(&format!("reads of {}", bytes(value_bytes)));
        let time = time_of_size(session, END_OF_READS, done);
        if reads::measure(session, ceilings, value_bytes, time, &mut report.rows)? == Source::Cache {
            report.rows.retain(|row| row.load == Load::Commit || row.value_bytes != value_bytes);
            report.remarks.push(format!(
                "The reads of {} are left out: the device counted too few of them, so a cache served them.",
                bytes(value_bytes)
            ));
        }
    }

    if session.time_until(1.0).is_zero() {
        return Ok(());
    }
    session.progress.stage("the ceiling of writes again");
    let first = ceilings.large(DeviceLoad::DurableWrite).expect("it was measured first");
    let last_rate = ceilings::repeat_writes(session, direct_io, first.block_bytes)?;
    if last_rate < FALL_SHARE * first.bytes_per_second {
        report.too_short_for_cache = false;
        report.remarks.push(format!(
            "Large writes fell from {}/s to {}/s during the run: the drive has left its cache or spent its credit, or \
             another program has used it. The rows are compared with the first rate.",
            bytes(first.bytes_per_second as u64),
            bytes(last_rate as u64),
        ));
    }
    Ok(())
}

/// The time for one size in the stage that ends at the share `end` of the run, after `done` other sizes.
fn time_of_size(session: &Session<'_>, end: f64, done: usize) -> Duration {
    let sizes = session.plan.value_bytes.len() as u32;
    (session.time_until(end) / (sizes - done as u32)).max(session.plan.share(MIN_STAGE_SHARE) / sizes)
}

/// A report can be published, so it does not have the directory's whole path.
fn public_text(error: &Error, arguments: &Arguments) -> String {
    let dir = std::path::absolute(&arguments.dir).unwrap_or_else(|_| arguments.dir.clone());
    let work = |dir: &std::path::Path| dir.join(OWNER.directory()).display().to_string();
    let text = error.to_string().replace(&work(&dir), &OWNER.directory());
    text.replace(&work(&arguments.dir), &OWNER.directory())
}

fn remarks_on_storage(storage: &Storage, direct_io: &DirectIo) -> Vec<String> {
    let mut remarks = Vec::new();
    remarks.extend(
        storage
            .memory
            .iter()
            .map(|memory| format!("The directory is on {memory}, so no drive was measured.")),
    );
    remarks
        .extend(storage.dropped_syncs.iter().map(|why| format!("{why} So these commits are not durable.")));
    let doubts = storage.unknown.iter().chain(&storage.doubt);
    remarks.extend(doubts.map(|why| format!("Cannot tell whether syncs reach a disk. {why}")));
    match direct_io {
        DirectIo::Verified => {}
        DirectIo::Unverified(why) => {
            remarks.push(format!("A cache may have served the reads, because {why}."))
        }
        DirectIo::Unavailable(why) => remarks.push(format!("Reads have no ceiling, because {why}.")),
    }
    remarks
}

fn remark_on_other_writes(usage: &Usage) -> Option<String> {
    let (all, own) = (usage.written_bytes(), usage.own_written_bytes);
    (all > own * MAX_DEVICE_FACTOR + MAX_METADATA_BYTES).then(|| {
        format!(
            "The device wrote {}, and this process only {}. The rest is from other programs, the file system or a \
             mirror, and counts in the device's bytes and in the shares.",
            bytes(all as u64),
            bytes(own as u64)
        )
    })
}

fn remarks_on_results(report: &Report) -> Vec<String> {
    let mut remarks = Vec::new();
    if report.too_short_for_cache {
        remarks.push(format!(
            "The run was too short to leave the drive's cache, if it has one: it wrote {}, and no fall of the rate was \
             seen. graven-disk endure measures the rate after the cache.",
            bytes(report.written_bytes)
        ));
    }
    if report.best_rows().any(|row| row.seconds < MIN_RELIABLE_SECONDS) {
        let remark = "Some results are from less than half a second, and are not reliable: give a longer --max-time, or \
                      a larger --write.";
        remarks.push(remark.to_owned());
    }
    if report.best_rows().any(|row| row.share_of_ceiling.is_some_and(|share| share > MAX_SHARE)) {
        let remark = "Some results are far above their ceiling: the speed of the device or the load of the machine has \
                      changed during the run.";
        remarks.push(remark.to_owned());
    }
    if report.ending == Ending::Complete && lacks_deep_reads(report) {
        let remark = "Some depths of reads are left out, because the store had too few keys for them: give a longer \
                      --max-time, or a larger --space.";
        remarks.push(remark.to_owned());
    }
    let results = report.best_rows().filter(|row| row.load == Load::Commit).count();
    if report.ending == Ending::Complete && results < report.settings.value_bytes.len() {
        remarks
            .push("Some rows are missing, because the budget was spent: give a larger --write.".to_owned());
    }
    remarks
}

/// Whether the reads of some size have not reached the depth of the ceilings.
fn lacks_deep_reads(report: &Report) -> bool {
    let ceilings = report.ceilings.iter().filter(|it| it.load == DeviceLoad::RandomRead);
    let depth = ceilings.filter(|it| it.block_bytes == BLOCK as u64).map(|it| it.depth).max().unwrap_or(0);
    let reads = || report.rows.iter().filter(|row| row.load == Load::Read);
    let has_depth = |value_bytes| reads().any(|row| row.value_bytes == value_bytes && row.depth() >= depth);
    reads().any(|row| !has_depth(row.value_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ssd::report::{Ceiling, Row};

    #[test]
    fn the_writes_of_others_get_a_remark() {
        let remark = |device_mebibytes: u64| {
            let traffic =
                crate::measure::Traffic { written_bytes: device_mebibytes << 20, ..Default::default() };
            let own_written_bytes = f64::from(1 << 30);
            remark_on_other_writes(&Usage { device: Some(traffic), own_written_bytes, ..Usage::default() })
        };
        assert_eq!(remark(1100), None);
        assert!(remark(2048).unwrap().starts_with("The device wrote 2 GiB, and this process only 1 GiB."));
    }

    #[test]
    fn notices_a_size_whose_reads_lack_the_greatest_depth() {
        let ceiling =
            Ceiling { load: DeviceLoad::RandomRead, block_bytes: 4096, depth: 8, ..Ceiling::default() };
        let read = |value_bytes, threads| Row {
            load: Load::Read,
            value_bytes,
            threads,
            keys_per_call: 1,
            ..Row::default()
        };
        let report = |rows| Report { ceilings: vec![ceiling.clone()], rows, ..Report::default() };
        assert!(!lacks_deep_reads(&report(vec![read(256, 1), read(256, 8)])));
        assert!(lacks_deep_reads(&report(vec![read(256, 8), read(4096, 1)])));
    }

    #[test]
    fn a_doubt_about_the_storage_is_a_remark() {
        let mut storage = Storage::default();
        storage.doubt = Some("The image is deleted.".to_owned());
        let remarks = remarks_on_storage(&storage, &DirectIo::Verified);
        assert_eq!(remarks, ["Cannot tell whether syncs reach a disk. The image is deleted."]);
    }
}
