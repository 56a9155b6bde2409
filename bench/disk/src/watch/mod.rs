//! `graven-disk watch`: makes periodic durable writes next to a live member and exports their latency to Prometheus.
//!
//! It overwrites blocks of a small, preallocated file through the log's I/O layer, so it sees the same latency as log
//! appends. The default of one write per second adds no noticeable load.

mod metrics;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bench::measure::{
    AlignedBuffer, DirOwner, Error, Latencies, Result, Stop, Storage, WorkDir, guard, note, parse_duration,
    print_line,
};
use clap::{ArgGroup, Args};
use metrics::{Metrics, TextFile};
use wal::{Access, File, Io, Method, OsIo};

use crate::Outcome;
use crate::phase::log_method;
use crate::writes::check_full_write;

/// Options of `graven-disk watch`.
#[derive(Args, Clone, Debug)]
#[command(group = ArgGroup::new("to").required(true).multiple(true))]
pub(crate) struct Arguments {
    /// Directory on the disk to watch, outside the member's data directory. Only a subdirectory is written to.
    #[arg(value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// Serve the metrics at http://ADDRESS/metrics. ADDRESS is HOST:PORT; port 0 picks a free port and prints it.
    #[arg(long, value_name = "ADDRESS", group = "to")]
    pub(crate) listen: Option<String>,
    /// Write the metrics to FILE for node-exporter's textfile collector. The name must end in .prom.
    #[arg(long, value_name = "FILE", group = "to")]
    pub(crate) textfile: Option<PathBuf>,
    /// Durable writes per second, from 0.001 to 10.
    #[arg(long, value_name = "COUNT", default_value = "1", value_parser = rate)]
    pub(crate) rate: f64,
    /// Size of a write: a multiple of 4096, at most 1 MiB.
    #[arg(long, value_name = "BYTES", default_value = "4096", value_parser = size)]
    pub(crate) bytes: usize,
    /// Count a slower write as a stall. etcd's default heartbeat interval is 100 ms.
    #[arg(long, value_name = "TIME", default_value = "100ms", value_parser = parse_duration)]
    pub(crate) stall: Duration,
    /// How writes are made durable.
    #[arg(long, default_value = "auto", value_parser = log_method())]
    pub(crate) method: Method,
    /// Allow DIR to be on a tmpfs.
    #[arg(long)]
    pub(crate) allow_tmpfs: bool,
}

/// A higher rate would be a load test.
const MAX_RATE: f64 = 10.0;
/// About four writes per hour. A lower rate would detect nothing.
const MIN_RATE: f64 = 0.001;

fn rate(text: &str) -> Result<f64, String> {
    let found = text.parse::<f64>().ok().filter(|rate| (MIN_RATE..=MAX_RATE).contains(rate));
    found.ok_or_else(|| format!("give a number from {MIN_RATE} to {MAX_RATE} writes per second"))
}

fn size(text: &str) -> Result<usize, String> {
    let found = text.parse::<usize>().ok();
    found
        .filter(|size| (4096..=1 << 20).contains(size) && size.is_multiple_of(4096))
        .ok_or_else(|| "give a multiple of 4096, at most 1048576".to_owned())
}

/// A separate directory name, so that `qualify` can run on a disk that is being watched.
const MAKER: DirOwner = DirOwner { program: "graven-disk-watch", option: "another DIR" };

/// Runs until a signal arrives. That is the normal way to stop it, so the exit code is 0.
pub(crate) fn run(arguments: &Arguments) -> Result<Outcome> {
    guard::check_dir(&arguments.dir, arguments.allow_tmpfs)?;
    guard::check_no_member(&arguments.dir)?;
    let mut textfile = arguments.textfile.as_deref().map(TextFile::new).transpose()?;
    guard::check_space(&arguments.dir, Probe::file_bytes(arguments.bytes), "free some space")?;
    let stop = Stop::listen()?;
    let metrics = Arc::new(Metrics::new(&arguments.dir, arguments.stall));
    // Bind first, so that an address in use is rejected before anything is written.
    if let Some(address) = &arguments.listen {
        let bound = metrics::listen(address, Arc::clone(&metrics))?;
        print_line(format_args!("listening on http://{bound}/metrics"));
    }
    let dir = WorkDir::create(&arguments.dir, MAKER)?;
    if let Some(file) = &mut textfile {
        file.start(metrics::INTERVAL, Arc::clone(&metrics))?;
    }
    if let Some(file) = &arguments.textfile {
        print_line(format_args!("writing to {}", file.display()));
    }
    if let Some(reason) = Storage::of(&arguments.dir).missing_journal {
        note(format_args!("graven-disk: unfit: {reason}"));
    }
    let latencies = watch(arguments, dir.path().join("watch"), &metrics, textfile.as_ref(), &stop);
    drop(textfile);
    drop(dir);
    let latencies = latencies?;
    let (count, [p50, p99, longest]) = (latencies.count(), latencies.texts([0.5, 0.99, 1.0]));
    note(format_args!("graven-disk: {count} durable writes: p50 {p50}, p99 {p99}, longest {longest}"));
    Ok(Outcome::Fit)
}

fn watch(
    arguments: &Arguments,
    path: PathBuf,
    metrics: &Metrics,
    textfile: Option<&TextFile>,
    stop: &Stop,
) -> Result<Latencies> {
    let mut probe = Probe::create(path, arguments)?;
    metrics.describe(probe.method().name(), arguments.bytes, arguments.rate);
    let period = Duration::from_secs_f64(1.0 / arguments.rate);
    let mut latencies = Latencies::new();
    let mut due = Instant::now();
    loop {
        if stop.sleep(due.saturating_duration_since(Instant::now())).is_err() {
            return Ok(latencies);
        }
        metrics.begin();
        let before = Instant::now();
        let took = probe.write().map(|()| before.elapsed());
        metrics.end(took.as_ref().ok().copied());
        match took {
            Ok(took) => latencies.record(took),
            // Keep running, because disk errors are what the watch is meant to report.
            Err(error) => note(format_args!("graven-disk: {error}")),
        }
        due += period;
        let now = Instant::now();
        while due < now {
            // Skip the writes missed during a stall, to avoid a burst.
            due += period;
            metrics.missed.inc();
        }
        if let Some(file) = textfile {
            file.check()?;
            // Publish the first write immediately, so that the user sees that it works.
            if latencies.count() == 1 {
                file.refresh();
            }
        }
    }
}

/// The number of blocks in the file.
const WRITES: u64 = 64;

/// A small, preallocated file whose blocks `watch` overwrites in rotation.
struct Probe {
    path: PathBuf,
    io: OsIo,
    requested: Method,
    /// `None` after an error, when the cached contents may differ from the disk.
    file: Option<Box<dyn File>>,
    bytes: AlignedBuffer,
    next: u64,
}

impl Probe {
    fn file_bytes(bytes: usize) -> u64 {
        WRITES * bytes as u64
    }

    fn create(path: PathBuf, arguments: &Arguments) -> Result<Probe> {
        let mut bytes = AlignedBuffer::new(arguments.bytes);
        bytes.as_mut_slice().fill(0x5a);
        let requested = arguments.method;
        let mut probe = Probe { path, io: OsIo::new(), requested, file: None, bytes, next: 0 };
        probe.open()?;
        Ok(probe)
    }

    fn open(&mut self) -> Result<()> {
        let io = |what| Error::io(what, &self.path);
        let mut file = self.io.open(&self.path, Access::Create, self.requested).map_err(io("open"))?;
        let length = self.bytes.as_slice().len();
        file.allocate(Self::file_bytes(length)).map_err(io("allocate"))?;
        for number in 0..WRITES {
            let written = file.write(number * length as u64, self.bytes.as_slice()).map_err(io("write"))?;
            check_full_write(written, length).map_err(io("write"))?;
        }
        file.sync().map_err(io("sync"))?;
        self.file = Some(file);
        Ok(())
    }

    fn method(&self) -> Method {
        self.file.as_ref().map_or(self.requested, |file| file.chosen().method)
    }

    /// Makes one durable write. After a failure, it first rewrites the file.
    fn write(&mut self) -> Result<()> {
        if self.file.is_none() {
            self.open()?;
        }
        let length = self.bytes.as_slice().len();
        let file = self.file.as_mut().expect("opened above");
        let written = file.write_durable(self.next * length as u64, self.bytes.as_slice());
        let written = written.and_then(|written| check_full_write(written, length));
        if written.is_err() {
            self.file = None;
        }
        self.next = (self.next + 1) % WRITES;
        written.map_err(Error::io("write durably", &self.path))
    }
}
