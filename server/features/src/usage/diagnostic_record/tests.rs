use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::mpsc::channel;

use engine::KeyRange;
use server_base::admin_api::gravenpb::{ClientName, RecordedSeries};

use super::format::BLOCK_BYTES;
use super::*;
use crate::usage::Scope;
use crate::usage::request_key::RequestKey;
use crate::usage::traffic::Sums;

const HOUR_MS: i64 = 60 * MINUTE_MS;
const EPOCH_MS: i64 = 500_000 * HOUR_MS;

/// A directory with a clock and a disk that the test controls.
struct Machine {
    dir: tempfile::TempDir,
    boot_ms: Arc<AtomicI64>,
    clock_error_ms: Arc<AtomicI64>,
    free_bytes: Arc<AtomicU64>,
}

impl Machine {
    fn new() -> Machine {
        let (dir, free_bytes) = (tempfile::tempdir().unwrap(), Arc::new(AtomicU64::new(1 << 30)));
        Machine { dir, boot_ms: Arc::default(), clock_error_ms: Arc::default(), free_bytes }
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("record")
    }

    fn file_bytes(&self) -> u64 {
        self.path().metadata().unwrap().len()
    }

    fn wait(&self, ms: i64) {
        self.boot_ms.fetch_add(ms, Ordering::Relaxed);
    }

    fn start(&self, settings: &[(&str, String)]) -> DiagnosticRecord {
        let free_bytes = Arc::clone(&self.free_bytes);
        let record = self.start_with(settings, Box::new(move |_| Ok(free_bytes.load(Ordering::Relaxed))));
        save(&record);
        record
    }

    fn start_with(&self, settings: &[(&str, String)], free_space: FreeSpace) -> DiagnosticRecord {
        let (boot_ms, error_ms) = (Arc::clone(&self.boot_ms), Arc::clone(&self.clock_error_ms));
        let started_ms = boot_ms.load(Ordering::Relaxed);
        let clock = move || Time {
            run_ms: boot_ms.load(Ordering::Relaxed) - started_ms,
            offset_ms: EPOCH_MS + started_ms + error_ms.load(Ordering::Relaxed),
        };
        let record = DiagnosticRecord::with(Some(settings), Box::new(clock), free_space);
        let mut options = File::options();
        record.attach(|| {
            Ok(options.read(true).write(true).create(true).truncate(false).open(self.path()).unwrap())
        });
        record.mark_serving();
        record.store_frame(reading(0), &[], false);
        record
    }

    /// A frame for each of these totals of puts, `ms` apart.
    fn run(&self, record: &DiagnosticRecord, ms: i64, totals: impl IntoIterator<Item = u64>) {
        for total in totals {
            self.wait(ms);
            record.store_frame(reading(total), &[], false);
        }
    }
}

fn reading(puts: u64) -> Figures {
    let mut figures = Figures::default();
    figures.add(Figure::Puts, "", puts);
    figures.add(Figure::Keys, "", 100 + puts);
    figures
}

/// After this, dropping the record is like a kill.
fn save(record: &DiagnosticRecord) {
    record.save();
    while record.block_file.index().is_saving {
        std::thread::yield_now();
    }
}

/// `DiagnosticRecord::end` alone waits only for a second.
fn end(record: &DiagnosticRecord, error: Option<&str>) {
    record.end(error);
    save(record);
}

fn read(record: &DiagnosticRecord, seconds: u32, step_seconds: u32) -> RecordedMember {
    let request =
        RecordRequest { seconds, step_seconds, with_events: true, with_loads: true, ..Default::default() };
    let last = lock(&record.progress).last.clone().unwrap().1;
    record.read(&request, last, &Statistics::default())
}

fn series<'a>(member: &'a RecordedMember, name: &str) -> &'a RecordedSeries {
    member.series.iter().find(|series| series.name == name).unwrap()
}

fn kinds(member: &RecordedMember) -> Vec<&str> {
    member.events.iter().map(|event| event.kind.as_str()).collect()
}

fn writes(key: &str, user: &str, count: u32) -> Sample {
    let client = Arc::new(ClientName { address: "10.0.0.1".to_owned(), user: user.to_owned() });
    Sample {
        key: Arc::new(RequestKey::new(key.as_bytes(), b"")),
        client,
        sums: Sums::of_requests(count, true, 10),
    }
}

#[test]
fn idle_periods_have_zeros_and_downtime_has_gaps() {
    let machine = Machine::new();
    let first = machine.start(&[]);
    machine.run(&first, STEP_MS, [3]);
    assert!(!first.is_frame_due(false) && first.is_frame_due(true));
    first.store_frame(reading(3), &[], true);
    machine.wait(12_000);
    assert!(!first.is_frame_due(true) && first.is_frame_due(false));
    machine.run(&first, 0, [4]);
    machine.run(&first, 3000, [9]);
    save(&first);
    drop(first);
    machine.wait(10_000);
    let second = machine.start(&[]);
    machine.run(&second, STEP_MS, [1]);
    let found = read(&second, 35, 5);
    assert_eq!(found.recorded_ms, [5000, 5000, 5000, 5000, 0, 0, 5000, 0]);
    assert_eq!(series(&found, "puts").values[..7], [3, 0, 0, 6, 0, 0, 1]);
    assert_eq!(series(&found, "keys").values[..4], [103, 103, 103, 109]);
    assert_eq!(kinds(&found), ["start", "crash", "start"]);
    assert_eq!(found.events[1].time_ms, EPOCH_MS + 20_000);
    assert_eq!(series(&read(&second, 60, 60), "puts").values, [0, 10]);
}

#[test]
fn a_run_tells_how_it_ended_and_which_settings_changed() {
    let machine = Machine::new();
    let quota = |value: String| [("quota", value)];
    end(&machine.start(&[]), None);
    end(&machine.start(&quota("1".to_owned())), Some("storage failed"));
    let idle = machine.start(&quota("1".to_owned()));
    idle.store_frame(reading(0), &[], true);
    save(&idle);
    machine.wait(MINUTE_MS);
    let found = read(&machine.start(&quota("\u{e9}".repeat(5000))), 300, 0);
    assert_eq!(
        kinds(&found),
        ["start", "stop", "start", "setting", "fatal", "start", "crash", "start", "setting"]
    );
    assert_eq!([&found.events[3].detail, &found.events[4].detail], ["(default) -> 1", "storage failed"]);
    assert_eq!((found.events[6].time_ms, found.events[6].last_ms), (EPOCH_MS, EPOCH_MS + MINUTE_MS));
}

#[test]
fn an_end_during_a_start_or_before_corruption_is_no_crash() {
    let machine = Machine::new();
    let starting = machine.start(&[]);
    starting.change_run(|run| run.has_served = false);
    save(&starting);
    drop([machine.start(&[]), machine.start(&[])]);
    let record = machine.start(&[]);
    record.add_event("warning", "block_file.rs:1 [corrupt-record]", "", String::new);
    let expected = ["start", "end", "start", "crash", "start", "end", "start", "warning"];
    assert_eq!(kinds(&read(&record, 5, 0)), expected);
}

#[test]
fn two_days_fit_and_a_flood_replaces_only_itself() {
    let machine = Machine::new();
    let record = machine.start(&[]);
    machine.run(&record, MINUTE_MS, 1..=120);
    record.add_event("warning", "rare.rs:1", "rare", String::new);
    for minute in 121_u64..50 * 60 {
        // They are a minute apart, so they are not folded.
        if minute <= 121 + block_file::QUOTAS[Kind::Event as usize] as u64 + 20 {
            record.add_event("warning", "flood.rs:1", "flood", String::new);
            record.store_events();
        }
        machine.run(&record, MINUTE_MS, [minute]);
        if minute.is_multiple_of(50) {
            save(&record);
        }
    }
    end(&record, None);
    assert!((15_000_000..16 << 20).contains(&(machine.file_bytes() + 400 * BLOCK_BYTES as u64)));
    let found = read(&machine.start(&[]), 48 * 3600, 0);
    assert_eq!((found.step_ms, found.recorded_ms.len(), found.save_error.as_str()), (240_000, 721, ""));
    assert!(found.recorded_ms[..720].iter().all(|ms| *ms == 240_000));
    assert!(series(&found, "puts").values[1..720].iter().all(|puts| *puts == 4));
    assert_eq!((found.events.len(), found.events[0].text.as_str()), (500, "rare"));
    assert_eq!((found.events[1].time_ms, found.omitted_events), (EPOCH_MS + 2 * HOUR_MS, 1302));
}

#[test]
fn repeats_are_folded_and_counted() {
    let machine = Machine::new();
    let record = machine.start(&[]);
    record.store_frame(reading(0), &[], true);
    for number in 0..1000 {
        record.add_event("warning", "a.rs:1", "same", || format!("number={number}"));
        record.add_event("warning", "b.rs:1", &format!("number {number}"), String::new);
    }
    machine.wait(STEP_MS);
    assert!(record.is_frame_due(true));
    let found = read(&record, 5, 0);
    let counts: Vec<_> = found.events.iter().map(|event| event.count).collect();
    assert_eq!(counts, [1, 1000, 1, 1, 1, 1, 1, 1, 1, 993]);
    assert_eq!(found.events[1].detail, "number=0");
    assert_eq!(series(&found, "warnings").values, [2000, 0]);
}

#[test]
fn a_clock_that_jumps_neither_erases_nor_reorders() {
    let years = 10 * 365 * 24 * HOUR_MS;
    for (error_ms, is_corrected) in [(years, false), (-years, false), (years, true), (-years, true)] {
        let machine = Machine::new();
        for (puts, error_ms) in [(1, 0), (2, error_ms)] {
            machine.clock_error_ms.store(error_ms, Ordering::Relaxed);
            let record = machine.start(&[]);
            machine.run(&record, STEP_MS, [puts]);
            if is_corrected {
                machine.clock_error_ms.store(0, Ordering::Relaxed);
                machine.run(&record, 0, [puts]);
            }
            end(&record, None);
        }
        machine.clock_error_ms.store(0, Ordering::Relaxed);
        let found = read(&machine.start(&[]), 10, 0);
        assert_eq!(series(&found, "puts").values, [1, 2, 0], "{error_ms}, {is_corrected}");
        assert_eq!(kinds(&found).contains(&"clock"), is_corrected);
    }
}

#[test]
fn a_corrupt_or_torn_block_loses_only_itself() {
    let machine = Machine::new();
    let record = machine.start(&[]);
    for total in 1..=4 {
        machine.run(&record, STEP_MS, [total]);
        save(&record);
    }
    // The run has the first block.
    let file = File::options().write(true).open(machine.path()).unwrap();
    file.write_all_at(b"x", 2 * BLOCK_BYTES as u64 + 100).unwrap();
    file.set_len(4 * BLOCK_BYTES as u64 + 60).unwrap();
    let found = read(&machine.start(&[]), 20, 0);
    assert_eq!(found.recorded_ms, [5000, 0, 5000, 0, 0]);
    file.set_len(1 << 30).unwrap();
    assert_eq!(read(&machine.start(&[]), 20, 0).recorded_ms, found.recorded_ms);
    assert!(machine.file_bytes() < 16 << 20);
}

#[test]
fn on_a_full_disk_the_file_does_not_grow_and_the_record_waits_in_memory() {
    let machine = Machine::new();
    let record = machine.start(&[]);
    let before = machine.file_bytes();
    machine.free_bytes.store(block_file::MIN_FREE_BYTES - 1, Ordering::Relaxed);
    machine.run(&record, STEP_MS, [7]);
    save(&record);
    let found = read(&record, 5, 0);
    assert_eq!((machine.file_bytes(), series(&found, "puts").values[0]), (before, 7));
    assert!(found.save_error.contains("free space"));
    machine.free_bytes.store(block_file::MIN_FREE_BYTES, Ordering::Relaxed);
    save(&record);
    assert_eq!(series(&read(&machine.start(&[]), 5, 0), "puts").values[0], 7);
}

#[test]
fn the_free_space_is_that_of_the_fuller_disk() {
    let machine = Machine::new();
    let record = machine.start(&[]);
    record.set_log_dir(Some(machine.dir.path().to_owned()));
    let [with_full_data_disk, with_huge_data_disk] = [1, 1 << 60].map(|free_bytes| {
        machine.free_bytes.store(free_bytes, Ordering::Relaxed);
        save(&record);
        record.complete(Figures::default()).0[&(Figure::DiskFreeBytes, String::new())][0]
    });
    assert!(with_full_data_disk == 1 && (2..1 << 60).contains(&with_huge_data_disk), "{with_huge_data_disk}");
}

#[test]
fn a_deleted_file_is_reported() {
    let machine = Machine::new();
    let record = machine.start(&[]);
    std::fs::remove_file(machine.path()).unwrap();
    save(&record);
    assert!(read(&record, 5, 0).save_error.contains("deleted"));
}

#[test]
fn a_hung_disk_blocks_neither_frames_nor_reads_nor_the_end() {
    let (machine, (release, hung)) = (Machine::new(), channel::<()>());
    let hung = Mutex::new(hung);
    let record = machine.start_with(&[], Box::new(move |_| Ok(u64::from(lock(&hung).recv().is_ok()))));
    machine.wait(STEP_MS);
    record.add_frame(reading(7), &Statistics::default(), false);
    assert_eq!(series(&read(&record, 5, 0), "puts").values[0], 7);
    record.end(None);
    assert_eq!(machine.file_bytes(), 0);
    drop(release);
}

#[test]
fn a_frame_with_many_long_names_fits_and_keeps_its_totals() {
    let machine = Machine::new();
    let record = machine.start(&[]);
    let mut samples: Vec<_> =
        (0..300).map(|n| writes(&format!("/{n:080}/secret"), &format!("{:0200}", n % 40), 1)).collect();
    samples.push(writes("/app/secret", "busy", 500));
    let mut figures = Figures::default();
    Figure::ALL.iter().for_each(|figure| figures.add(*figure, "", 1 << 40));
    (0..200).for_each(|n| figures.add(Figure::Errors, &format!("{n:040}"), 1));
    figures.add_latencies(Figure::RequestLatency, "Put", 900_000, [(1000, 98), (400_000, 2)]);
    machine.wait(STEP_MS);
    record.store_frame(figures, &samples, false);
    end(&record, None);

    let mut found = read(&machine.start(&[]), 5, 0);
    let errors = found.series.iter().filter(|series| series.name == "errors");
    assert_eq!(errors.map(|series| series.values[0]).sum::<u64>(), (1 << 40) + 200);
    let put = found.series.iter().find(|series| series.label == "Put").unwrap();
    assert_eq!([put.values[0], put.counts[0], put.p99_us[0]], [9000, 100, 512_000]);
    assert_eq!(found.loads.iter().map(|load| load.sums.unwrap().writes).sum::<u64>(), 800);
    assert_eq!(
        (&found.loads[0].prefix[..], &found.loads[0].client.as_ref().unwrap().user[..]),
        (&b"/app/"[..], "busy")
    );
    assert!(!String::from_utf8_lossy(&std::fs::read(machine.path()).unwrap()).contains("secret"));

    restrict_record(&mut found, &Scope::new(Some(vec![KeyRange::prefix(b"/app/")])));
    assert_eq!((found.loads.len(), &found.loads[0].client), (1, &None));
}

#[test]
fn a_call_makes_no_idle_member_write_and_only_its_detail_has_the_sender() {
    let machine = Machine::new();
    let record = machine.start(&[]);
    record.store_frame(reading(0), &[], true);
    let client = ClientName { address: "10.0.0.1".into(), user: "probe".into() };
    (0..2).for_each(|_| record.add_call(Method::HealthList.name(), None, &client, b"", 1));
    machine.wait(2 * STEP_MS);
    assert!(!record.is_frame_due(true));
    let call = read(&record, 60, 5).events.pop().unwrap();
    assert_eq!((call.count, &*call.text, &*call.detail), (2, "", "the client probe at 10.0.0.1"));
}

#[test]
fn the_calls_of_too_many_clients_are_counted_without_a_name() {
    let machine = Machine::new();
    let record = machine.start(&[]);
    for number in 0..MAX_TEXTS_PER_SOURCE + 3 {
        let client = ClientName { address: format!("10.0.0.{number}"), user: String::new() };
        record.add_call(Method::LeaseGrant.name(), None, &client, b"", 1);
    }
    let last = read(&record, 60, 5).events.pop().unwrap();
    assert_eq!((last.count, &*last.detail), (3, FURTHER_CLIENTS));
}

#[test]
fn only_the_start_of_an_unknown_path_is_recorded() {
    let (machine, statistics) = (Machine::new(), Statistics::default());
    let record = Arc::new(machine.start(&[]));
    Arc::clone(&record).record_calls(&statistics);
    statistics.record_unknown_path("/v2/secret/a");
    let last = read(&record, 60, 5).events.pop().unwrap();
    assert_eq!((&*last.source, &*last.detail), ("HTTP NotFound", "the client (the path starts with /v2)"));
}
