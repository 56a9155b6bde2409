//! One line of progress on stderr, if that is a terminal.

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use super::output::write_err;

const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
const BAR_COLUMNS: u64 = 30;
const ERASE_LINE: &str = "\r\x1b[K";

/// Erases its line when dropped.
pub(crate) struct Progress {
    is_terminal: bool,
    /// `None` while no line is shown.
    drawn_at: Option<Instant>,
}

impl Progress {
    pub(crate) fn new() -> Progress {
        Progress { is_terminal: std::io::stderr().is_terminal(), drawn_at: None }
    }

    pub(crate) fn bar(&mut self, done: u64, total: u64, unit: &str) {
        self.line(|| {
            let share = |whole: u64| done.min(total).saturating_mul(whole) / total.max(1);
            let bar = "#".repeat(share(BAR_COLUMNS) as usize);
            format!("[{bar:0$}] {1:3}%  {done} of {total} {unit}", BAR_COLUMNS as usize, share(100))
        });
    }

    /// Calls `text` only if the line is due to be drawn.
    pub(crate) fn line(&mut self, text: impl FnOnce() -> String) {
        if self.is_terminal && self.drawn_at.is_none_or(|at| at.elapsed() >= REDRAW_INTERVAL) {
            write_err(&format!("{ERASE_LINE}{}", text()));
            self.drawn_at = Some(Instant::now());
        }
    }

    /// Call this before printing anything else.
    pub(crate) fn erase(&mut self) {
        if self.drawn_at.take().is_some() {
            write_err(ERASE_LINE);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.erase();
    }
}
