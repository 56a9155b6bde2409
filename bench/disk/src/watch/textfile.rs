//! Exports the metrics to a file for node-exporter's textfile collector.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bench::measure::{Error, Result, guard};

use super::metrics::{Metrics, PREFIX};

/// Shorter than the usual Prometheus scrape intervals.
const INTERVAL: Duration = Duration::from_secs(5);

/// A separate thread replaces the file atomically, so that it also shows a hanging write. The file is removed on drop,
/// so that stale figures do not look current.
pub(super) struct TextFile {
    path: PathBuf,
    /// The temporary file. The collector ignores its extension.
    next: PathBuf,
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
        let next = path.with_extension(format!("prom.{}", std::process::id()));
        for path in [path, &next] {
            guard::check_output("--textfile", path)?;
            check_is_ours(path)?;
        }
        Ok(TextFile { path: path.to_owned(), next, writer: None, failed: Arc::default() })
    }

    /// Writes the metrics now and then periodically.
    pub(super) fn start(&mut self, metrics: Arc<Metrics>) -> Result<()> {
        self.start_with_interval(INTERVAL, metrics)
    }

    fn start_with_interval(&mut self, interval: Duration, metrics: Arc<Metrics>) -> Result<()> {
        replace(&self.next, &self.path, &metrics)?;
        let (wake, woken) = mpsc::channel();
        let (next, path, failed) = (self.next.clone(), self.path.clone(), Arc::clone(&self.failed));
        let thread = thread::Builder::new().name("textfile".to_owned()).spawn(move || {
            while woken.recv_timeout(interval) != Err(RecvTimeoutError::Disconnected) {
                if let Err(error) = replace(&next, &path, &metrics) {
                    *failed.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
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
        self.failed.lock().unwrap_or_else(PoisonError::into_inner).take().map_or(Ok(()), Err)
    }
}

impl Drop for TextFile {
    fn drop(&mut self) {
        let Some((wake, thread)) = self.writer.take() else { return };
        drop(wake);
        let _ = thread.join();
        // If removal fails, the timestamp metric shows that the file is stale.
        let _ = fs::remove_file(&self.path);
        let _ = fs::remove_file(&self.next);
    }
}

/// An existing file must start like ours, because it will be replaced and finally removed.
fn check_is_ours(path: &Path) -> Result<()> {
    let Ok(found) = path.symlink_metadata() else { return Ok(()) };
    let mut begin = vec![0; PREFIX.len()];
    let read = File::open(path).and_then(|mut file| file.read_exact(&mut begin));
    if found.is_file() && read.is_ok() && begin == PREFIX.as_bytes() {
        return Ok(());
    }
    Err(Error::Usage(format!(
        "--textfile {}: exists and was not written by graven-disk watch: give another name, or move it away",
        path.display()
    )))
}

fn replace(next: &Path, path: &Path, metrics: &Metrics) -> Result<()> {
    fs::write(next, metrics.text()).map_err(Error::io("write", next))?;
    fs::rename(next, path).map_err(Error::io("replace", path))
}

#[cfg(test)]
mod tests {
    use harness::test_support::{memory_dir, wait_until};

    use super::*;

    fn metrics() -> Arc<Metrics> {
        Arc::new(Metrics::of(
            Path::new("/data"),
            Duration::from_millis(100),
            [4096.to_string(), 1.to_string()],
        ))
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
        file.start_with_interval(Duration::from_millis(10), Arc::clone(&metrics)).unwrap();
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
        TextFile::new(&path).unwrap().start(metrics()).unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn reports_a_failed_update() {
        let dir = memory_dir();
        let inner = dir.path().join("inner");
        fs::create_dir(&inner).unwrap();
        let mut file = TextFile::new(&inner.join("watch.prom")).unwrap();
        file.start_with_interval(Duration::from_millis(5), metrics()).unwrap();
        fs::rename(&inner, dir.path().join("gone")).unwrap();
        wait_until("the error is reported", || file.check().is_err());
    }
}
