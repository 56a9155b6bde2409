//! The Prometheus metrics of `watch`, and their export by HTTP or to a file.

use std::collections::HashMap;
use std::fs::File;
use std::io::Read;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use base::threads::lock;
use bench::measure::{Error, Result, check_outputs, write_output};
use net::front::http::HttpResponse;
use net::front::loops::{Listener, Protocols, Security};
use prometheus::core::Collector;
use prometheus::{
    Encoder, Gauge, Histogram, HistogramOpts, IntCounter, IntGaugeVec, Opts, Registry, TextEncoder,
};

/// The start of the metrics text.
pub(super) const PREFIX: &str = "# HELP graven_disk_watch_";

/// The bucket bounds within each decade. With etcd's buckets (1 ms, doubling), every good disk falls into the first.
const STEPS: [f64; 7] = [1.0, 1.5, 2.0, 3.0, 4.0, 6.0, 8.0];

/// From 10 us to 10 s.
fn buckets() -> Vec<f64> {
    let mut bounds: Vec<f64> =
        (-5..1).flat_map(|decade| STEPS.map(|step| step * 10_f64.powi(decade))).map(rounded).collect();
    bounds.push(10.0);
    bounds
}

/// Gives `0.00015` instead of `0.00015000000000000001`.
fn rounded(bound: f64) -> f64 {
    (bound * 1e6).round() / 1e6
}

fn registered<M: Collector + Clone + 'static>(registry: &Registry, metric: prometheus::Result<M>) -> M {
    let metric = metric.expect("metric names and labels are valid");
    registry.register(Box::new(metric.clone())).expect("metric names are unique");
    metric
}

/// Shared between the probe loop and the exporters.
pub(super) struct Metrics {
    registry: Registry,
    syncs: Histogram,
    errors: IntCounter,
    stalls: IntCounter,
    pub(super) missed: IntCounter,
    in_flight: Gauge,
    last_success: Gauge,
    info: IntGaugeVec,
    stall: Duration,
    started: Mutex<Option<Instant>>,
}

impl Metrics {
    pub(super) fn new(dir: &Path, stall: Duration) -> Metrics {
        let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
        let labels = HashMap::from([("dir".to_owned(), dir.display().to_string())]);
        let options = |name: &str, help: &str| {
            Opts::new(format!("graven_disk_watch_{name}"), help).const_labels(labels.clone())
        };
        let registry = Registry::new();
        let counter = |name, help| registered(&registry, IntCounter::with_opts(options(name, help)));
        let gauge = |name, help| registered(&registry, Gauge::with_opts(options(name, help)));
        let histogram =
            HistogramOpts::from(options("sync_duration_seconds", "How long durable writes took."));
        let info = options("info", "The settings of the probe, as labels; always 1.");
        Metrics {
            syncs: registered(&registry, Histogram::with_opts(histogram.buckets(buckets()))),
            errors: counter("errors_total", "Durable writes that failed."),
            stalls: counter(
                "stalls_total",
                "Durable writes that took longer than --stall, or failed after it.",
            ),
            missed: counter(
                "missed_total",
                "Durable writes that were skipped because an earlier one took too long.",
            ),
            in_flight: gauge("in_flight_seconds", "The age of the write in flight; 0 between writes."),
            last_success: gauge("last_success_timestamp_seconds", "When a durable write last succeeded."),
            info: registered(&registry, IntGaugeVec::new(info, &["method", "bytes", "rate"])),
            registry,
            stall,
            started: Mutex::new(None),
        }
    }

    /// Publishes the sync method in use, and the size and the rate of the writes.
    pub(super) fn describe(&self, method: &str, bytes: usize, rate: f64) {
        self.info.with_label_values(&[method, &bytes.to_string(), &rate.to_string()]).set(1);
    }

    pub(super) fn begin(&self) {
        *lock(&self.started) = Some(Instant::now());
    }

    /// Records the end of a write. `took` is `None` if it failed.
    pub(super) fn end(&self, took: Option<Duration>) {
        let started = lock(&self.started).take();
        match took {
            Some(took) => {
                self.syncs.observe(took.as_secs_f64());
                let now = base::text::since_epoch();
                self.last_success.set(now.as_secs_f64());
            }
            None => self.errors.inc(),
        }
        if took.or(started.map(|started| started.elapsed())).is_some_and(|took| took > self.stall) {
            self.stalls.inc();
        }
    }

    pub(super) fn text(&self) -> Vec<u8> {
        let started = *lock(&self.started);
        self.in_flight.set(started.map_or(0.0, |started| started.elapsed().as_secs_f64()));
        let mut text = Vec::new();
        TextEncoder::new().encode(&self.registry.gather(), &mut text).expect("writing to a Vec cannot fail");
        text
    }
}

/// The metrics endpoint.
///
/// Serves on a background thread until the process exits. Returns the bound address.
pub(super) fn listen(address: &str, metrics: Arc<Metrics>) -> Result<SocketAddr> {
    let error_text = |error: io::Error| {
        Error::Usage(format!(
            "--listen {address}: {error}: give an address of this machine and a free port, as 127.0.0.1:9470"
        ))
    };
    let socket = TcpListener::bind(address).map_err(error_text)?;
    let bound = socket.local_addr().map_err(error_text)?;
    let listener = Listener { socket: socket.into(), serves: Protocols::HTTP, security: Security::Plain };
    let server = peers::serve_pages(listener, Arc::new(move |method, path| respond(&metrics, method, path)));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(error_text)?;
    thread::Builder::new()
        .name("serve".to_owned())
        .spawn(move || runtime.block_on(server))
        .map_err(error_text)?;
    Ok(bound)
}

fn respond(metrics: &Metrics, method: &str, path: &str) -> HttpResponse {
    let (status, content_type, body) = match (method, path) {
        ("GET" | "HEAD", "/metrics") => (200, prometheus::TEXT_FORMAT, metrics.text()),
        ("GET" | "HEAD", _) => (404, "text/plain", b"metrics are at /metrics\n".to_vec()),
        _ => (405, "text/plain", b"only GET\n".to_vec()),
    };
    HttpResponse { content_type: content_type.into(), ..HttpResponse::text(status, body) }
}

/// Shorter than the usual Prometheus scrape intervals.
pub(super) const INTERVAL: Duration = Duration::from_secs(5);

/// Exports the metrics to a file for node-exporter's textfile collector.
///
/// A separate thread replaces the file atomically, so that it also shows a hanging write. The file is removed on drop,
/// so that stale figures do not look current.
pub(super) struct TextFile {
    path: PathBuf,
    writer: Option<(Sender<()>, JoinHandle<()>)>,
    failed: Arc<Mutex<Option<Error>>>,
}

impl TextFile {
    /// Fails if the path is not writable or holds a foreign file.
    pub(super) fn new(path: &Path) -> Result<TextFile> {
        if path.extension().is_none_or(|ext| ext != "prom") {
            let path = path.display();
            return Err(Error::Usage(format!(
                "--textfile {path}: the collector reads only names that end in .prom: give such a name"
            )));
        }
        check_outputs([("--textfile", Some(path))])?;
        check_is_ours(path)?;
        Ok(TextFile { path: path.to_owned(), writer: None, failed: Arc::default() })
    }

    /// Writes the metrics now and then periodically.
    pub(super) fn start(&mut self, interval: Duration, metrics: Arc<Metrics>) -> Result<()> {
        write_output(&self.path, metrics.text())?;
        let (wake, woken) = mpsc::channel();
        let (path, failed) = (self.path.clone(), Arc::clone(&self.failed));
        let thread = thread::Builder::new().name("textfile".to_owned()).spawn(move || {
            while woken.recv_timeout(interval) != Err(RecvTimeoutError::Disconnected) {
                if let Err(error) = write_output(&path, metrics.text()) {
                    *lock(&failed) = Some(error);
                    return;
                }
            }
        });
        let thread = thread.map_err(Error::io("start a thread for", &self.path))?;
        self.writer = Some((wake, thread));
        Ok(())
    }

    pub(super) fn refresh(&self) {
        if let Some((wake, _)) = &self.writer {
            // If the thread has exited, `check` reports its error.
            let _ = wake.send(());
        }
    }

    /// Returns the error if an update has failed.
    pub(super) fn check(&self) -> Result<()> {
        lock(&self.failed).take().map_or(Ok(()), Err)
    }
}

impl Drop for TextFile {
    fn drop(&mut self) {
        let Some((wake, thread)) = self.writer.take() else { return };
        drop(wake);
        let _ = thread.join();
        // If removal fails, the timestamp metric shows that the file is stale.
        let _ = fs::remove_file(&self.path);
    }
}

/// An existing file must start like ours, because it will be replaced and finally removed.
fn check_is_ours(path: &Path) -> Result<()> {
    let Ok(found) = path.symlink_metadata() else { return Ok(()) };
    let mut begin = vec![0; PREFIX.len()];
    let mut read = || File::open(path).and_then(|mut file| file.read_exact(&mut begin));
    if found.is_file() && read().is_ok() && begin == PREFIX.as_bytes() {
        return Ok(());
    }
    Err(Error::Usage(format!(
        "--textfile {}: exists and was not written by graven-disk watch: give another name, or move it away",
        path.display()
    )))
}

#[cfg(test)]
mod tests {
    use harness::test_support::{memory_dir, wait_until};

    use super::*;

    #[test]
    fn buckets_are_fine_below_a_millisecond() {
        let bounds = buckets();
        assert_eq!((bounds[0], bounds[1], bounds[bounds.len() - 1]), (0.000_01, 0.000_015, 10.0));
        assert!(bounds.windows(2).all(|pair| pair[0] < pair[1] && pair[1] / pair[0] <= 1.51), "{bounds:?}");
        assert!(bounds.iter().filter(|bound| **bound < 0.001).count() >= 14);
    }

    fn metrics() -> Arc<Metrics> {
        Arc::new(Metrics::new(Path::new("/data"), Duration::from_millis(100)))
    }

    fn in_flight(path: &Path) -> f64 {
        let text = fs::read_to_string(path).unwrap();
        let line =
            text.lines().find(|line| line.starts_with("graven_disk_watch_in_flight_seconds{")).unwrap();
        line.rsplit(' ').next().unwrap().parse().unwrap()
    }

    #[test]
    fn the_file_shows_a_hanging_write() {
        let dir = memory_dir();
        let path = dir.path().join("watch.prom");
        let metrics = metrics();
        let mut file = TextFile::new(&path).unwrap();
        file.start(Duration::from_millis(10), Arc::clone(&metrics)).unwrap();
        assert_eq!(in_flight(&path), 0.0);
        metrics.begin();
        // The write never completes.
        wait_until("the file shows the write", || in_flight(&path) >= 0.05);
        file.check().unwrap();
        drop(file);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn never_replaces_or_removes_a_foreign_file() {
        let dir = memory_dir();
        let path = dir.path().join("node.prom");
        for content in ["# HELP node_boot_time_seconds\n", "", "# HELP graven_disk"] {
            fs::write(&path, content).unwrap();
            let error_text = TextFile::new(&path).err().unwrap().to_string();
            assert!(error_text.contains("not written by graven-disk watch"), "{error_text}");
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
        }
        // A file left by a killed watch is accepted.
        fs::write(&path, metrics().text()).unwrap();
        drop(TextFile::new(&path).unwrap());
        assert!(path.exists(), "a file that was never written is not removed");
        TextFile::new(&path).unwrap().start(INTERVAL, metrics()).unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn reports_a_failed_update() {
        let dir = memory_dir();
        let inner = dir.path().join("inner");
        fs::create_dir(&inner).unwrap();
        let mut file = TextFile::new(&inner.join("watch.prom")).unwrap();
        file.start(Duration::from_millis(5), metrics()).unwrap();
        fs::rename(&inner, dir.path().join("gone")).unwrap();
        wait_until("the error is reported", || file.check().is_err());
    }
}
