//! Code shared by `graven-bench` and `graven-disk`: latency histograms, the disk baseline, work directories, Ctrl-C
//! handling, facts about the machine, tables and HTML reports.

mod arrivals;
mod baseline;
pub mod cpu;
mod direct_io;
pub mod disks;
pub mod guard;
pub mod hdr_log;
mod latencies;
pub mod machine;
mod mount;
mod outputs;
mod pauses;
mod progress;
mod public_text;
pub mod report;
mod root;
mod setup;
mod stop;
mod storage;
mod table;
mod timeline;
pub mod units;
mod usage;
mod work_dir;

pub use arrivals::Arrivals;
pub use baseline::{DiskBaseline, Probe};
pub use direct_io::{AlignedBuffer, BLOCK, DirectIo};
pub use disks::DeviceCounter;
pub use guard::{Reserve, Space, SpaceGuard, SpaceNeed};
pub use latencies::{Latencies, Summary, median};
pub use machine::virtualization;
pub use mount::Mount;
pub(crate) use outputs::open_output;
pub use outputs::{
    Format, SavedReport, check_outputs, check_outputs_beside, is_stream, read_text, write_json, write_output,
};
pub(crate) use pauses::steal_meter;
pub use pauses::{PauseMonitor, Pauses};
pub use progress::{Progress, note, print_line};
pub(crate) use public_text::quoted;
pub use public_text::{HOST, printable, public_command, public_path};
pub use root::{DirLocation, Root, read_trimmed};
pub use setup::{DriveSensors, Setup, run_facts};
pub(crate) use stop::remove_with_retries;
pub use stop::{PanicCleanup, Stop, install_cleanup_hook};
pub use storage::{Storage, opaque_reason};
pub use table::{Align, Cell, Table, Tone};
pub use timeline::Timeline;
pub use units::{number_and_unit, parse_bytes, parse_duration, parse_duration_or_zero};
pub(crate) use usage::value_name;
pub use usage::{attach_negative_values, print_usage};
pub use work_dir::{DirOwner, ScratchDir, WorkDir, free_bytes};

pub use crate::error::{Error, Result};
