//! Code shared by `graven-bench` and `graven-disk`: latency histograms, the disk baseline, work directories, Ctrl-C
//! handling, facts about the machine, tables and HTML reports.

mod aligned;
mod arrivals;
mod baseline;
mod buckets;
mod cgroups;
mod cleanup;
pub mod cpu;
mod deprecated;
mod device_counter;
mod direct_io;
pub mod disks;
mod duration;
mod error;
pub mod fio;
pub mod guard;
pub mod hdr_log;
mod hypervisor;
mod journal;
mod latencies;
pub mod machine;
mod mailbox;
mod median;
mod mount;
mod outputs;
mod overlay;
mod pauses;
mod progress;
mod public_text;
pub mod report;
mod root;
mod saved;
mod sensors;
mod setup;
mod size;
mod space;
mod stop;
mod storage;
mod sysfs;
mod system_tool;
mod table;
mod terminal;
mod timeline;
pub mod units;
mod usage;
mod wal_method;
mod work_dir;

pub use aligned::{AlignedBuffer, BLOCK};
pub use arrivals::Arrivals;
pub use baseline::{DiskBaseline, Probe};
#[doc(hidden)]
pub use cgroups::{Cgroups, CpuQuota, IoLimit, IoResource};
#[doc(hidden)]
pub use cleanup::remove_with_retries;
pub use cleanup::{PanicCleanup, install_cleanup_hook};
pub use deprecated::*;
#[doc(hidden)]
pub use device_counter::{DeviceCounter, Traffic};
#[doc(hidden)]
pub use direct_io::DirectIo;
pub use duration::{parse_duration, parse_duration_or_zero};
pub use error::{Error, Result};
pub use hypervisor::virtualization;
pub use latencies::{Latencies, Summary};
#[doc(hidden)]
pub use mailbox::{Mailbox, Received};
pub use median::median;
pub use mount::Mount;
pub use outputs::{check_outputs, check_outputs_beside, write_output};
#[doc(hidden)]
pub use pauses::{PauseMonitor, Pauses, steal_meter};
pub use progress::Progress;
#[doc(hidden)]
pub use public_text::{HOST, printable, public_command, public_path};
pub use root::{DirLocation, Root, read_trimmed};
pub use saved::{Format, SavedReport, read_text};
#[doc(hidden)]
pub use sensors::DriveSensors;
#[doc(hidden)]
pub use setup::{Setup, run_facts};
#[doc(hidden)]
pub use size::{number_and_unit, parse_bytes};
#[doc(hidden)]
pub use space::{Reserve, Space, SpaceGuard, SpaceNeed};
pub use stop::Stop;
#[doc(hidden)]
pub use storage::{Storage, opaque_reason};
pub use table::{Align, Cell, Table, Tone};
pub use terminal::{note, print_line};
pub use timeline::Timeline;
#[doc(hidden)]
pub use usage::{attach_negative_values, print_usage};
pub use usage::{command_of, usage_error, usage_error_in};
pub use wal_method::WalMethod;
pub use work_dir::{DirOwner, ScratchDir, WorkDir, free_bytes};
