//! Starts the member process, and monitors it under a load.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, ExitStatus, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use base::host::{self, CpuTicks};
use bench::measure::{Error, Progress, Result, Stop, cpu, note, print_line};
use bench::{PutLoad, StageTotals};
use server::{Config, Flags, Parsed, Server};

use super::Puts;

/// Generous, because the member preallocates a log segment before it serves.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How often to check for Ctrl-C during startup.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A process closes its sockets before it exits. Closing its files may take seconds on a busy disk.
const EXIT_TIME: Duration = Duration::from_secs(10);
/// Limits the log line that an error quotes.
const MAX_QUOTED_CHARS: usize = 300;

/// A member on an empty directory. It is killed on drop, because its data is discarded anyway.
pub(super) struct Member {
    child: Child,
    stderr_path: PathBuf,
}

impl Member {
    /// Starts the member in `dir` and waits until it serves. Also returns its client address.
    ///
    /// # Errors
    /// If it fails to start, with its last log line, or [`Error::Interrupted`].
    pub(super) fn start(dir: &Path, method: wal::Method, stop: &Stop) -> Result<(Member, SocketAddr)> {
        let stderr_path = dir.join("said");
        let log = File::create(&stderr_path).map_err(Error::io("create", &stderr_path))?;
        let program = std::env::current_exe().map_err(Error::io("find", Path::new("this program")))?;
        let mut child = Command::new(&program)
            .arg0(PROGRAM)
            .args(flags(&dir.join("data"), method)?)
            // Keep Ctrl-C in the terminal from reaching the member.
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .map_err(Error::io("start", &program))?;
        let out = child.stdout.take().expect("stdout is piped");
        let mut member = Member { child, stderr_path };
        let (sender, receiver) = channel::<String>();
        thread::spawn(move || {
            let mut line = String::new();
            // The line stays empty if the member exits before it serves.
            let _ = BufReader::new(out).read_line(&mut line);
            let _ = sender.send(line);
        });
        let started = Instant::now();
        let line = loop {
            stop.check()?;
            match receiver.recv_timeout(POLL_INTERVAL) {
                Ok(line) => break line,
                Err(RecvTimeoutError::Timeout) if started.elapsed() < TIMEOUT => {}
                Err(_) => return Err(member.failed(&format!("was not ready within {} s", TIMEOUT.as_secs()))),
            }
        };
        let address = line.trim().parse().map_err(|_| member.failed("did not start"))?;
        Ok((member, address))
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Replaces `error` with the member's exit status if the member has exited.
    pub(super) fn explain(&mut self, error: Error) -> Error {
        let has_exited = !matches!(error, Error::Interrupted) && self.wait_for_exit(EXIT_TIME).is_some();
        if has_exited { self.failed("exited under load") } else { error }
    }

    fn wait_for_exit(&mut self, time: Duration) -> Option<ExitStatus> {
        let started = Instant::now();
        loop {
            match self.child.try_wait().ok()? {
                None if started.elapsed() < time => thread::sleep(Duration::from_millis(5)),
                status => return status,
            }
        }
    }

    /// An error with the member's exit status, if any, and its last log line.
    fn failed(&mut self, what: &str) -> Error {
        let how = match self.wait_for_exit(POLL_INTERVAL).map(|status| (status.code(), status.signal())) {
            Some((Some(code), _)) => format!(" (exit code {code})"),
            Some((None, Some(signal))) => format!(" (signal {signal})"),
            _ => String::new(),
        };
        let stderr_path = fs::read_to_string(&self.stderr_path).unwrap_or_default();
        let last = stderr_path.lines().rev().map(str::trim).find(|line| !line.is_empty());
        let last = last.map_or("nothing".to_owned(), |line| line.chars().take(MAX_QUOTED_CHARS).collect());
        Error::Wrong(format!("the server on this disk {what}{how}; last log line: {last}"))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // If the member has exited already, this only reaps it.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The name under which this program starts itself as a member. So `qualify` needs no other program, and the CPU time
/// of the member stays apart from that of its clients.
const PROGRAM: &str = "graven-disk: member";

/// `None` unless [`Member::start`] has started this process.
pub(crate) fn serve_if_member(args: &[OsString]) -> Option<ExitCode> {
    let flags = args.split_first().filter(|(name, _)| *name == PROGRAM)?.1;
    let served = serve(flags.iter().map(|flag| flag.to_string_lossy().into_owned()));
    Some(
        served
            .inspect_err(|error| note(server::error_chain(&**error)))
            .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS),
    )
}

/// Prints the address, and serves until the end of stdin, which comes even if the parent is killed.
fn serve(flags: impl Iterator<Item = String>) -> Result<(), Box<dyn std::error::Error>> {
    let Parsed::Run(flags) = Flags::parse(flags, [])? else { return Ok(()) };
    let config = Config::from_flags(&flags)?;
    server::start_log(&config.logging)?;
    let server = Server::open(&config, &|| {})?;
    server.client_addresses().iter().for_each(print_line);
    io::copy(&mut io::stdin().lock(), &mut io::sink())?;
    Ok(server.stop()?)
}

/// The defaults of `graven`, except for free ports. Environment variables are ignored.
fn flags(data_dir: &Path, method: wal::Method) -> Result<Vec<String>> {
    let dir = data_dir.to_str().ok_or_else(|| {
        Error::Usage(format!("{} is not UTF-8, which the server's flags require", data_dir.display()))
    })?;
    let urls = ["listen-client", "advertise-client", "listen-peer"]
        .map(|kind| format!("--{kind}-urls=http://127.0.0.1:0"));
    let storage = [format!("--data-dir={dir}"), format!("--wal-sync-method={}", method.name())];
    Ok(storage.into_iter().chain(urls).collect())
}

/// Runs one load against the member and combines client and server measurements.
///
/// Returns the result and the number of connections.
pub(super) fn run_load(
    member: &mut Member,
    load: PutLoad,
    stop: &Stop,
    progress: &mut Progress,
) -> Result<(Puts, usize)> {
    let cpu_usage = CpuUsage::read();
    let measured = Counters::read(load.endpoint).and_then(|before| {
        let figures = load.run(stop, progress)?;
        Ok((before, figures, Counters::read(load.endpoint)?))
    });
    let (before, figures, after) = measured.map_err(|error| member.explain(error))?;
    let (puts, syncs) = (after.puts - before.puts, after.syncs - before.syncs);
    let (syncing, wall) = (after.syncing - before.syncing, (after.at - before.at).as_secs_f64());
    let others = CpuUsage::read().zip(cpu_usage);
    let others = others.map_or(0.0, |(now, then)| now.others_since(&then, after.cpu - before.cpu));
    let puts = Puts {
        clients: load.clients,
        per_second: figures.per_second,
        mean_us: figures.latency.summary().mean_us,
        batch: puts / syncs.max(1.0),
        disk_idle: (1.0 - syncing / wall).clamp(0.0, 1.0),
        sync_us: syncing * 1e6 / syncs.max(1.0),
        latency: Some(figures.latency),
        by_second: figures.by_second,
        server_cpu_us: figures.server_cpu_us,
        client_cpu_us: figures.client_cpu_us,
        others_cpu: others,
        stages: after.stages.zip(before.stages).and_then(|(after, before)| after.since(&before)),
        cpus: std::thread::available_parallelism().ok().map(usize::from),
    };
    Ok((puts, figures.connections))
}

/// A member's totals since it started, from its `/metrics` endpoint.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Counters {
    /// The time of the scrape.
    pub(super) at: Instant,
    pub(super) puts: f64,
    /// The number of durable writes of the log.
    pub(super) syncs: f64,
    /// Their total duration in seconds.
    pub(super) syncing: f64,
    pub(super) cpu: f64,
    pub(super) stages: Option<StageTotals>,
}

impl Counters {
    pub(super) fn read(address: SocketAddr) -> Result<Counters> {
        let page = bench::read_local_metrics(address.port())
            .map_err(|error| Error::Wrong(format!("the server's metrics cannot be read: {error}")))?;
        Counters::parse(&page)
            .ok_or_else(|| Error::Wrong("the server's metrics lack the put or sync counters".to_owned()))
    }

    fn parse(page: &str) -> Option<Counters> {
        let value = |name| base::text::metric_value(page, name);
        Some(Counters {
            at: Instant::now(),
            puts: value("etcd_mvcc_put_total")?,
            syncs: value("graven_wal_sync_duration_seconds_count")?,
            syncing: value("graven_wal_sync_duration_seconds_sum")?,
            cpu: value("process_cpu_seconds_total")?,
            stages: StageTotals::parse(page),
        })
    }
}

/// CPU seconds of the machine since boot and of this process since its start, to find the CPU use of other processes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct CpuUsage {
    busy: f64,
    idle: f64,
    own: f64,
}

impl CpuUsage {
    /// `None` if /proc/stat is unavailable.
    pub(super) fn read() -> Option<CpuUsage> {
        let ticks = CpuTicks::read(Path::new("/"))?;
        // Steal time counts as busy, because it was not available.
        let [busy, idle] =
            [ticks.all - ticks.idle, ticks.idle].map(|ticks| host::duration_of(ticks).as_secs_f64());
        Some(CpuUsage { busy, idle, own: cpu::of_process().as_secs_f64() })
    }

    /// The share of all CPUs that other processes used since `before`. `member` is the member's CPU time in seconds.
    fn others_since(&self, before: &CpuUsage, member: f64) -> f64 {
        let (busy, idle, own) = (self.busy - before.busy, self.idle - before.idle, self.own - before.own);
        ((busy - own - member) / (busy + idle).max(1e-9)).clamp(0.0, 1.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_has_the_defaults_of_graven() {
        let config = |words: Vec<String>| {
            let Parsed::Run(flags) = Flags::parse(words, []).unwrap() else {
                panic!("no flag requests help")
            };
            Config::from_flags(&flags).unwrap()
        };
        let dir = Path::new("/nowhere/data");
        let (found, plain) = (config(flags(dir, wal::Method::Dsync).unwrap()), config(Vec::new()));
        assert_eq!((found.storage.wal_method.as_str(), found.storage.data_dir.as_path()), ("dsync", dir));
        let mut adjusted = found.clone();
        adjusted.storage.data_dir.clone_from(&plain.storage.data_dir);
        adjusted.storage.wal_method.clone_from(&plain.storage.wal_method);
        adjusted.clients.listeners.clone_from(&plain.clients.listeners);
        adjusted.clients.advertise_urls.clone_from(&plain.clients.advertise_urls);
        adjusted.clients.http.own_names.clone_from(&plain.clients.http.own_names);
        adjusted.cluster.listeners.clone_from(&plain.cluster.listeners);
        adjusted.warnings.clone_from(&plain.warnings);
        assert_eq!(adjusted, plain);
    }

    #[test]
    fn matches_metrics_by_their_full_name() {
        let text = "# TYPE etcd_mvcc_put_total counter\netcd_mvcc_put_total 12\n\
                    graven_wal_sync_duration_seconds_bucket{le=\"+Inf\"} 9\n\
                    graven_wal_sync_duration_seconds_sum 0.25\ngraven_wal_sync_duration_seconds_count 9\n\
                    process_cpu_seconds_total 1.5\n";
        let found = Counters::parse(text).unwrap();
        assert_eq!((found.puts, found.syncs, found.syncing, found.cpu), (12.0, 9.0, 0.25, 1.5));
        assert_eq!(Counters::parse(&text.replace("put_total", "put_totals")), None);
    }

    #[test]
    fn subtracts_the_member_and_this_process() {
        let before = CpuUsage { busy: 10.0, idle: 10.0, own: 1.0 };
        let after = CpuUsage { busy: 15.0, idle: 15.0, own: 2.5 };
        assert!((after.others_since(&before, 2.5) - 0.1).abs() < 1e-9);
        assert_eq!(after.others_since(&before, 9.0), 0.0, "ticks are coarse");
    }
}
