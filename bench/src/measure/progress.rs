//! Results go to stdout, progress and errors to stderr. Progress is one updating line on a terminal, otherwise
//! periodic plain lines.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::latencies::Latencies;
use super::units;

/// The update interval on a terminal.
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
/// The update interval if stderr is not a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// In characters.
const BAR_WIDTH: usize = 20;

/// Shows the progress of a run with several stages.
pub struct Progress {
    out: Box<dyn Write + Send>,
    terminal: bool,
    stages: usize,
    stage: usize,
    name: String,
    /// When the last line was drawn.
    drawn: Option<Instant>,
    /// The terminal shows a progress line that the next output must overwrite.
    dirty: bool,
}

impl Progress {
    /// Reports on stderr for a run with `stages` stages.
    pub fn new(stages: usize) -> Progress {
        let terminal = io::stderr().is_terminal();
        Progress::to(Box::new(io::stderr()), terminal, stages)
    }

    /// Discards all output.
    pub fn silent() -> Progress {
        Progress::to(Box::new(io::sink()), false, 0)
    }

    fn to(out: Box<dyn Write + Send>, terminal: bool, stages: usize) -> Progress {
        Progress { out, terminal, stages, stage: 0, name: String::new(), drawn: None, dirty: false }
    }

    /// Begins the next stage.
    pub fn stage(&mut self, name: &str) {
        self.stage += 1;
        self.name = name.to_owned();
        self.drawn = None;
        if !self.terminal {
            let line = self.head();
            self.line(&line);
        }
    }

    /// Like [`Progress::update_text`], with the latencies so far as the text.
    pub fn update_live(&mut self, share: f64, seen: &Latencies) {
        self.update_text(share, || {
            let [p50, p99, max] = seen.texts([0.5, 0.99, 1.0]);
            format!("{} done, p50 {p50}, p99 {p99}, max {max}", units::number(seen.count() as f64))
        });
    }

    /// Reports the completed `share` of the stage (0 to 1). The output is rate-limited, and `text` is called only when a
    /// line is drawn.
    pub fn update_text(&mut self, share: f64, text: impl FnOnce() -> String) {
        let pause = if self.terminal { REDRAW_INTERVAL } else { LOG_INTERVAL };
        let now = Instant::now();
        if self.drawn.is_some_and(|drawn| now.duration_since(drawn) < pause) {
            return;
        }
        self.drawn = Some(now);
        let share = if share.is_finite() { share.clamp(0.0, 1.0) } else { 0.0 };
        let text = text();
        let percent = format!("{:3.0} %", share * 100.0);
        if self.terminal {
            let full = (share * BAR_WIDTH as f64).round() as usize;
            let bar = format!("{}{}", "#".repeat(full), ".".repeat(BAR_WIDTH - full));
            let line = format!("{} [{bar}] {percent}  {text}", self.head());
            // A closed stderr must not stop the measurement.
            let _ = write!(self.out, "\r\x1b[2K{}", line.trim_end());
            let _ = self.out.flush();
            self.dirty = true;
        } else {
            let line = format!("{} {percent}  {text}", self.head());
            self.line(line.trim_end());
        }
    }

    /// Prints a permanent line.
    pub fn note(&mut self, line: &str) {
        self.clear();
        self.line(line);
    }

    fn head(&self) -> String {
        match self.stages {
            0 | 1 => self.name.clone(),
            stages => format!("{}/{stages} {}", self.stage, self.name),
        }
    }

    fn line(&mut self, line: &str) {
        let _ = writeln!(self.out, "{line}");
        let _ = self.out.flush();
    }

    fn clear(&mut self) {
        if std::mem::take(&mut self.dirty) {
            let _ = write!(self.out, "\r\x1b[2K");
        }
    }
}

/// Clears the progress line, so that it does not mix with the results.
impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
        let _ = self.out.flush();
    }
}

static IS_STDOUT_TAKEN: AtomicBool = AtomicBool::new(false);

/// Leaves stdout to an output file.
pub(super) fn print_results_to_stderr() {
    IS_STDOUT_TAKEN.store(true, Ordering::Relaxed);
}

/// Prints a line to stdout. A closed pipe is ignored, because the results may also go to a JSON file.
pub fn print_line(line: impl Display) {
    static REPORTED: Once = Once::new();
    if IS_STDOUT_TAKEN.load(Ordering::Relaxed) {
        note(line);
    } else if let Err(error) = writeln!(io::stdout().lock(), "{line}")
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        REPORTED.call_once(|| note(format!("cannot write the results to stdout: {error}")));
    }
}

/// Prints a status line to stderr.
pub fn note(line: impl Display) {
    let _ = writeln!(io::stderr().lock(), "{line}");
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    #[derive(Clone, Default)]
    struct SharedBuffer(Arc<Mutex<Vec<u8>>>);

    impl Write for SharedBuffer {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn shown(terminal: bool) -> String {
        let shared = SharedBuffer::default();
        let mut progress = Progress::to(Box::new(shared.clone()), terminal, 3);
        progress.stage("method matrix");
        progress.update_text(0.5, || "1,234 done, p50 310 us, p99 1.25 ms, max 9 ms".to_owned());
        progress.update_text(0.6, String::new);
        progress.note("a neighbor was seen");
        drop(progress);
        let bytes = shared.0.lock().unwrap().clone();
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn a_log_gets_plain_lines() {
        let expected = "1/3 method matrix\n1/3 method matrix  50 %  1,234 done, p50 310 us, p99 1.25 ms, max 9 ms\n\
                        a neighbor was seen\n";
        assert_eq!(shown(false), expected, "the second update is rate-limited");
    }

    #[test]
    fn a_terminal_gets_one_line_that_is_cleared() {
        let text = shown(true);
        assert!(
            text.starts_with("\r\x1b[2K1/3 method matrix [##########..........]  50 %  1,234 done"),
            "{text:?}"
        );
        assert!(text.ends_with("\r\x1b[2Ka neighbor was seen\n"), "{text:?}");
    }

    #[test]
    fn shows_the_recorded_percentiles() {
        let mut seen = Latencies::new();
        seen.record_many(Duration::from_micros(310), 990);
        seen.record_many(Duration::from_millis(9), 10);
        let shared = SharedBuffer::default();
        let mut progress = Progress::to(Box::new(shared.clone()), false, 1);
        progress.update_live(0.5, &seen);
        drop(progress);
        let text = String::from_utf8(shared.0.lock().unwrap().clone()).unwrap();
        assert!(text.contains("1,000 done, p50 310 us, p99 310 us, max 9"), "{text}");
    }
}
