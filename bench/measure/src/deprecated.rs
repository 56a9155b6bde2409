//! Former names of public items.

use std::fmt::Display;
use std::time::Duration;

#[doc(hidden)]
#[deprecated(note = "use `AlignedBuffer`")]
pub type Aligned = crate::AlignedBuffer;
#[doc(hidden)]
#[deprecated(note = "use `DiskBaseline`")]
pub type Floor = crate::DiskBaseline;
#[doc(hidden)]
#[deprecated(note = "use `DirOwner`")]
pub type Maker = crate::DirOwner;
#[doc(hidden)]
#[deprecated(note = "use `DirLocation`")]
pub type Place = crate::DirLocation;
#[doc(hidden)]
#[deprecated(note = "use `SavedReport`")]
pub type Saved = crate::SavedReport;
#[doc(hidden)]
#[deprecated(note = "use `ScratchDir`")]
pub type Scratch = crate::ScratchDir;
#[doc(hidden)]
#[deprecated(note = "use `PanicCleanup`")]
pub type Undo = crate::PanicCleanup;
#[doc(hidden)]
#[deprecated(note = "use `install_cleanup_hook`")]
pub fn undo_on_panic() {
    crate::install_cleanup_hook()
}
#[doc(hidden)]
#[deprecated(note = "use `print_line`")]
pub fn say(line: impl Display) {
    crate::print_line(line)
}
#[doc(hidden)]
#[deprecated(note = "use `usage_error`")]
pub fn mistake(program: &str, error: &clap::Error) -> Option<String> {
    crate::usage_error(program, error)
}
#[doc(hidden)]
#[deprecated(note = "use `usage_error_in`")]
pub fn mistake_in(program: &str, command: &str, error: &clap::Error) -> Option<String> {
    crate::usage_error_in(program, command, error)
}
#[doc(hidden)]
#[deprecated(note = "use `parse_duration`")]
pub fn time(text: &str) -> Result<Duration, String> {
    crate::parse_duration(text)
}
#[doc(hidden)]
#[deprecated(note = "use `parse_duration_or_zero`")]
pub fn time_or_none(text: &str) -> Result<Duration, String> {
    crate::parse_duration_or_zero(text)
}

impl crate::Latencies {
    #[doc(hidden)]
    #[deprecated(note = "use `max`")]
    pub fn longest(&self) -> Duration {
        self.max()
    }
}
impl crate::Probe {
    #[doc(hidden)]
    #[deprecated(note = "use `differs_from`")]
    pub fn moved(&self, other: &Self) -> bool {
        self.differs_from(other)
    }
}
impl crate::WorkDir {
    #[doc(hidden)]
    #[deprecated(note = "use `scratch_dir`")]
    pub fn fresh(&self, name: &str) -> crate::Result<crate::ScratchDir> {
        self.scratch_dir(name)
    }
}

/// Re-exported by `disks` and `fio`.
pub(crate) mod nested {
    #[doc(hidden)]
    #[deprecated(note = "use `DeviceStack`")]
    pub type Stack = crate::disks::DeviceStack;
    #[doc(hidden)]
    #[deprecated(note = "use `SteadyLoad`")]
    pub type Steady = crate::fio::SteadyLoad;
    #[doc(hidden)]
    #[deprecated(note = "use `TailLatency`")]
    pub type Waits = crate::fio::TailLatency;
}
