//! The stages of a run, and the remarks on their results.

use std::time::Duration;

use super::plan::{Plan, Resources};
use crate::measure::units::{bytes, number};
use crate::measure::{DirectIo, Error, Progress, Result, SpaceNeed, Storage, check_outputs, note};
use crate::runner::counters::{Counters, memory_bytes};
use crate::runner::limit::{Ceilings, SLOWER_SHARE};
use crate::runner::{self, GuardedRunner, OWNER};
use crate::ssd::report::{DeviceLoad, Ending, Load, MIN_RELIABLE_SECONDS, Report, Settings};
use crate::ssd::session::Session;
use crate::ssd::stores::{Readers, Stores};
use crate::ssd::test_files::TestFiles;
use crate::ssd::{Arguments, ceilings};

/// The share of the run's time at which the last size ends. The sizes get at least the second share together, even if
/// earlier stages have taken too long.
const END_OF_SIZES: f64 = 0.98;
const MIN_SIZES_SHARE: f64 = 0.4;
/// The shares of the time of a size. The rest is for closing and for repeated ceilings.
const AGING_SHARE: f64 = 0.22;
const COMMITS_SHARE: f64 = 0.48;
const READS_SHARE: f64 = 0.17;
/// The file system's own writes add less than this to those of the process.
const MAX_DEVICE_FACTOR: f64 = 1.3;
const MAX_METADATA_BYTES: f64 = (32 << 20) as f64;

/// Measures, removes its files, and returns the report with the error that has ended the run.
///
/// # Errors
/// Without a report, if the run was rejected before it began.
pub fn run(arguments: &Arguments) -> Result<(Report, Result<()>)> {
    let dir = &arguments.dir;
    check_outputs([("--json", arguments.json.as_deref()), ("--html", arguments.html.as_deref())])?;
    // No other thread exists yet. An eighth keeps the free memory of all arenas below a 32nd of the memory.
    server_base::allocator::configure(memory_bytes() / 8);
    // This comes before the plan, because it frees the space that a killed run has left.
    let mut runner = GuardedRunner::new(dir, arguments.allow_tmpfs)?;
    let plan = plan(arguments, &runner)?;
    let mut report = Report { settings: settings(arguments, &plan, &runner), ..Report::new(dir) };
    note(plan.announcement());
    (runner.progress, runner.whole_time) = (Progress::new(1 + 3 * plan.value_bytes.len()), Some(plan.time));
    let mut session = Session::new(&plan, runner);
    let result = measure(&mut session, arguments, &mut report);

    report.series = std::mem::take(&mut session.runner.series);
    add_falls(&mut report, &session.ceilings);
    report.rows = session.rows(&report.falls);
    let Session { runner, ceilings, .. } = session;
    report.seconds = runner.machine.elapsed().as_secs_f64();
    report.written_bytes = runner.machine.written_bytes();
    (report.ending, report.error) = match &result {
        Ok(()) => (Ending::Complete, None),
        Err(Error::Interrupted) => (Ending::Interrupted, None),
        Err(error) => (Ending::Failed, Some(public_text(error, arguments))),
    };
    report.ceilings = ceilings.all;
    report.remarks.extend(remark_on_other_writes(&Counters::sum(&report.series)));
    let remarks = remarks_on_results(&report);
    report.remarks.extend(remarks);
    Ok((report, result))
}

fn plan(arguments: &Arguments, runner: &GuardedRunner) -> Result<Plan> {
    let guard = &runner.guard;
    let resources = Resources {
        memory_bytes: memory_bytes(),
        cpus: runner.machine.resources.cpus,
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

fn settings(arguments: &Arguments, plan: &Plan, runner: &GuardedRunner) -> Settings {
    let resources = runner.machine.resources.clone();
    let quota = resources.quota_cpus.map(|cpus| format!("{} CPUs", number(cpus)));
    Settings {
        value_bytes: plan.value_bytes.clone(),
        stores: arguments.stores,
        threads: arguments.threads,
        batch: arguments.batch,
        space_bytes: plan.space_bytes,
        max_written_bytes: plan.write_bytes,
        max_seconds: plan.time.as_secs_f64(),
        cpus: resources.cpus,
        memory_bytes: plan.memory_bytes,
        cgroup_limits: resources.io_limits.into_iter().map(|(_, name)| name).chain(quota).collect(),
    }
}

/// `session` and `report` have what was measured, also after an error.
fn measure(session: &mut Session<'_>, arguments: &Arguments, report: &mut Report) -> Result<()> {
    let (plan, storage) = (session.plan, Storage::of(&arguments.dir));
    let direct_io = DirectIo::probe(session.runner.path())?;
    report.loses_writes =
        storage.memory.is_some() || storage.dropped_syncs.is_some() || storage.missing_journal.is_some();
    report.may_read_a_cache = direct_io != DirectIo::Verified;
    report.remarks.extend(runner::remarks_on(&storage));
    report.remarks.extend(match &direct_io {
        DirectIo::Verified => None,
        DirectIo::Unverified(why) => Some(format!("A cache may have served the reads, because {why}.")),
        DirectIo::Unavailable(why) => {
            Some(format!("Reads and unsynced writes have no ceiling, because {why}."))
        }
    });

    session.runner.progress.stage("the device's ceilings");
    let dir = session.runner.create_dir("ceilings")?;
    let files = TestFiles::create(dir.path(), &direct_io, session.new_seed())?;
    let depths = Vec::from_iter(Readers::all(plan).into_iter().map(Readers::depth));
    ceilings::measure(session, &files, direct_io.is_available().then_some(&depths[..]))?;
    for (done, &value_bytes) in plan.value_bytes.iter().enumerate() {
        let sizes = plan.value_bytes.len() as u32;
        let time = (session.time_until(END_OF_SIZES) / (sizes - done as u32))
            .max(plan.share(MIN_SIZES_SHARE) / sizes);
        measure_size(session, &files, value_bytes, time, report)?;
    }
    Ok(())
}

fn measure_size(
    session: &mut Session<'_>,
    files: &TestFiles,
    value_bytes: u64,
    time: Duration,
    report: &mut Report,
) -> Result<()> {
    let (size, commits_time) = (bytes(value_bytes), time.mul_f64(COMMITS_SHARE));
    let Some(mut stores) = Stores::create(session, "stores", value_bytes, session.plan.stores, commits_time)?
    else {
        return Ok(());
    };
    session.runner.progress.stage(&format!("preload of {size}"));
    report.aged.push(stores.age(session, time.mul_f64(AGING_SHARE))?);
    session.runner.progress.stage(&format!("commits of {size}"));
    stores.measure_commits(session, commits_time)?;
    ceilings::repeat_writes(session, files)?;
    session.runner.progress.stage(&format!("reads of {size}"));
    if !stores.measure_reads(session, time.mul_f64(READS_SHARE))? {
        let cause = "the device counted too few of them, so a cache served them";
        report.remarks.push(format!("The reads of {size} are left out: {cause}."));
    }
    stores.remove(session)?;
    ceilings::repeat_exceeded(session, files, value_bytes)
}

/// A report can be published, so it does not have the directory's whole path.
fn public_text(error: &Error, arguments: &Arguments) -> String {
    let dir = std::path::absolute(&arguments.dir).unwrap_or_else(|_| arguments.dir.clone());
    let work = |dir: &std::path::Path| dir.join(OWNER.directory()).display().to_string();
    let text = error.to_string().replace(&work(&dir), &OWNER.directory());
    text.replace(&work(&arguments.dir), &OWNER.directory())
}

/// The time series shows when the device was far slower, and the repeated ceilings show smaller falls.
fn add_falls(report: &mut Report, ceilings: &Ceilings) {
    let rate = |bytes_per_second: f64| bytes(bytes_per_second as u64) + "/s";
    let cause = "The drive has left its cache or spent its credit, or another program has used it.";
    let mut has_writes_fallen = false;
    // The ceilings of reads go on to depths at which a device is slower by itself.
    let first_commits =
        report.series.iter().position(|it| !it.stages.is_empty()).unwrap_or(report.series.len());
    for (load, what, from) in
        [(DeviceLoad::DurableWrite, "writes", 0), (DeviceLoad::RandomRead, "reads", first_commits)]
    {
        for fall in ceilings.falls(&report.series[from..], load) {
            let (time, during, ceiling) = (fall.time_text(), rate(fall.during), rate(fall.before));
            report.remarks.push(format!(
                "The rate of {what} fell {time}: {during}, below a ceiling of {ceiling}. {cause}"
            ));
            report.falls.push(fall);
            has_writes_fallen |= load == DeviceLoad::DurableWrite;
        }
    }
    let Some(first) =
        ceilings.best(|it| it.load == DeviceLoad::DurableWrite && it.is_large() && it.repeated_at.is_none())
    else {
        return;
    };
    let mut repeated =
        ceilings.all.iter().filter(|it| (it.load, it.block_bytes) == (first.load, first.block_bytes));
    let slower = repeated.find(|it| it.bytes_per_second < SLOWER_SHARE * first.bytes_per_second);
    if let Some(slower) = slower.filter(|_| !has_writes_fallen) {
        let (from, to, at) =
            (rate(first.bytes_per_second), rate(slower.bytes_per_second), slower.repeated_at);
        report.remarks.push(format!(
            "Large writes fell from {from} to {to} before second {:.0}. {cause}",
            at.unwrap_or(0.0)
        ));
    }
    report.too_short_for_cache = !has_writes_fallen && slower.is_none();
}

fn remark_on_other_writes(total: &Counters) -> Option<String> {
    let (all, own) = (total.written_bytes, total.own_written_bytes);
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
            "The run was too short to leave the drive's cache, if it has one: it wrote {}, and its ceiling of writes \
             did not fall. graven-disk endure measures the rate after the cache.",
            bytes(report.written_bytes)
        ));
    }
    if report.best_rows().any(|row| row.seconds < MIN_RELIABLE_SECONDS) {
        let remark = "Some results are from less than half a second, and are not reliable: give a longer --max-time, or \
                      a larger --write.";
        remarks.push(remark.to_owned());
    }
    if report.ending == Ending::Complete && report.best_rows().any(|row| row.share_of_ceiling.is_none()) {
        let remark = "Some results have no share, because they have no ceiling or stayed above it when it was measured \
                      again.";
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

/// Whether the reads of some size have not reached the depth of those of another.
fn lacks_deep_reads(report: &Report) -> bool {
    let reads = || report.rows.iter().filter(|row| row.load == Load::Read);
    let depth = reads().map(|row| row.depth()).max().unwrap_or(0);
    let has_depth = |value_bytes| reads().any(|row| row.value_bytes == value_bytes && row.depth() >= depth);
    reads().any(|row| !has_depth(row.value_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ssd::report::{Ceiling, Row};

    #[test]
    fn the_writes_of_others_get_a_remark() {
        let remark = |device_mebibytes: u32| {
            let (written_bytes, own_written_bytes) = (f64::from(device_mebibytes << 20), f64::from(1 << 30));
            remark_on_other_writes(&Counters { written_bytes, own_written_bytes, ..Counters::default() })
        };
        assert_eq!(remark(1100), None);
        assert!(remark(2048).unwrap().starts_with("The device wrote 2 GiB, and this process only 1 GiB."));
    }

    #[test]
    fn notices_a_size_whose_reads_lack_the_greatest_depth() {
        let read = |value_bytes, threads| Row {
            load: Load::Read,
            value_bytes,
            threads,
            keys_per_call: 1,
            ..Row::default()
        };
        let report = |rows| Report { rows, ..Report::default() };
        assert!(!lacks_deep_reads(&report(vec![read(256, 1), read(256, 8)])));
        assert!(lacks_deep_reads(&report(vec![read(256, 8), read(4096, 1)])));
    }

    #[test]
    fn slow_reads_are_a_fall_only_after_the_ceilings() {
        let falls = |first_commits: u32| {
            let sample = |second: u32| Counters {
                start: second.into(),
                seconds: 1.0,
                read_bytes: if (5..9).contains(&second) { 1e7 } else { 2e8 },
                device: Some(runner::counters::Requests { busy_seconds: 1.0, ..Default::default() }),
                stages: (second == first_commits).then(Default::default).into_iter().collect(),
                ..Counters::default()
            };
            let mut report = Report { series: (0..20).map(sample).collect(), ..Report::default() };
            let reads = Ceiling {
                load: DeviceLoad::RandomRead,
                block_bytes: 1 << 20,
                bytes_per_second: 2e8,
                ..Ceiling::default()
            };
            add_falls(&mut report, &Ceilings { all: vec![reads], mixed_load: None });
            report.falls.len()
        };
        assert_eq!([falls(1), falls(12)], [1, 0]);
    }

    #[test]
    fn a_run_is_too_short_for_the_cache_only_if_no_fall_was_seen() {
        let ceiling = |bytes_per_second, repeated_at| Ceiling {
            block_bytes: 1 << 20,
            bytes_per_second,
            repeated_at,
            ..Ceiling::default()
        };
        let remarks = |slow: std::ops::Range<u32>, repeated| {
            let sample = |second: u32| {
                let device = Some(runner::counters::Requests { busy_seconds: 1.0, ..Default::default() });
                let written_bytes = if slow.contains(&second) { 8e6 } else { 2e8 };
                Counters { start: second.into(), seconds: 1.0, written_bytes, device, ..Counters::default() }
            };
            let mut report = Report { series: (0..20).map(sample).collect(), ..Report::default() };
            let all = vec![ceiling(2e8, None), ceiling(repeated, Some(18.0))];
            add_falls(&mut report, &Ceilings { all, mixed_load: None });
            assert_eq!(report.too_short_for_cache, report.remarks.is_empty());
            report.remarks.concat()
        };
        assert_eq!(remarks(0..0, 1.9e8), "");
        assert!(remarks(8..12, 1.9e8).contains("fell at second 8, and recovered at second 12"));
        assert!(remarks(0..0, 1e8).contains("before second 18"));
    }
}
