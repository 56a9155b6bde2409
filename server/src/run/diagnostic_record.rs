//! Begins and ends a run in the member's diagnostic record, and opens its file.
//!
//! A start that rejects the directory must leave it unchanged. So the file is opened only after the log is replayed, or
//! for a failure that came before the directory was examined.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;

use base::files::{self, Contents};
use features::usage::DiagnosticRecord;
use server_base::admin_api::gravenpb::Setting;
use state::data_dir::DataDir;

use super::{force, next_start};
use crate::config::{Config, Flags};
use crate::{Member, logging};

/// In `member/`. No other file refers to it, and it may be deleted.
const FILE: &str = "record";
const PANIC_TIMEOUT: Duration = Duration::from_secs(2);

/// Set only in the program `graven`.
static PROCESS: OnceLock<Arc<RecordedRun>> = OnceLock::new();

pub(super) struct RecordedRun {
    record: Arc<DiagnosticRecord>,
    config_file: Option<PathBuf>,
    has_examined_directory: AtomicBool,
}

/// Begins the record of this process, with its warnings and panics. Call it only from `main`.
pub fn begin_record(flags: &Flags) {
    let record = Arc::clone(&PROCESS.get_or_init(|| RecordedRun::new(Some(flags))).record);
    logging::record_warnings(Arc::clone(&record));
    if cfg!(panic = "abort") {
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            report(panic);
            // The message may contain data. And this thread may hold a lock of the record.
            let error = panic.location().map_or_else(|| "panic".to_owned(), |at| format!("panic at {at}"));
            let (record, (ended, wait)) = (Arc::clone(&record), mpsc::channel());
            base::threads::jobs().run(move || {
                record.end(Some(&error));
                let _ = ended.send(());
            });
            let _ = wait.recv_timeout(PANIC_TIMEOUT);
        }));
    }
}

/// Whether this process is the program `graven`.
pub(super) fn is_program() -> bool {
    PROCESS.get().is_some()
}

/// Records that this process exits because its flags are invalid.
pub fn record_invalid_flags(flags: &Flags, error: &str) {
    if let Some((record, data_dir)) = PROCESS.get().zip(flags.nonempty_text("data-dir")) {
        record.fail_start(Path::new(data_dir), error);
    }
}

/// Records that this process exits or re-executes itself after a failure.
pub(super) fn end_process(error: &str) {
    PROCESS.get().inspect(|record| record.end(Some(error)));
}

impl RecordedRun {
    pub(super) fn new(flags: Option<&Flags>) -> Arc<RecordedRun> {
        Arc::new(RecordedRun {
            record: Arc::new(DiagnosticRecord::new(flags.map(Flags::changed_settings).as_deref())),
            config_file: flags.and_then(|flags| flags.file.clone()),
            has_examined_directory: AtomicBool::new(false),
        })
    }

    /// That of the program `graven`, or else a new one.
    pub(super) fn of_process() -> Arc<RecordedRun> {
        PROCESS.get().cloned().unwrap_or_else(|| RecordedRun::new(None))
    }

    /// From now on, a failure is recorded only after [`RecordedRun::attach`].
    pub(super) fn mark_directory_examined(&self) {
        self.has_examined_directory.store(true, Ordering::Relaxed);
    }

    pub(super) fn attach(&self, config: &Config, member: &Member, data_dir: &DataDir) {
        self.record.set_log_dir(config.storage.wal_dir.clone());
        self.record.attach(|| {
            let path = data_dir.locked(&files::member(&config.storage.data_dir).join(FILE));
            regular(files::lock_or_create(&path.map_err(|error| error.to_string())?))
        });
        let flags =
            config.backup.iter().flat_map(|backup| backup.options.location.flags(backup.key_file.as_deref()));
        let backup_flags = flags.map(|(flag, value)| Setting { flag: flag.to_owned(), value }).collect();
        let (config, file) = (config.clone(), self.config_file.clone());
        let authorizer = Arc::clone(member.authorizer());
        let check_start = Arc::new(move || {
            let needs_root_password = !config.is_replica && !authorizer.policy().enabled;
            next_start::check(&config, file.as_deref(), needs_root_password)
        });
        member.start_recording(Arc::clone(&self.record), backup_flags, check_start);
    }

    /// Creates no file. A member that runs in `data_dir` holds the file's lock, so its record is not changed.
    pub(super) fn fail_start(&self, data_dir: &Path, error: &str) {
        if !self.has_examined_directory.load(Ordering::Relaxed)
            && matches!(Contents::of(data_dir, None), Ok(Contents::Member { .. }))
        {
            self.record.attach(|| regular(files::lock_existing(&files::member(data_dir).join(FILE))));
        }
        force::report_failed_start(data_dir, error);
        self.end(Some(error));
    }

    pub(super) fn end(&self, error: Option<&str>) {
        self.record.end(error);
    }
}

fn regular(locked: Result<File, files::LockError>) -> Result<File, String> {
    let file = locked.map_err(|_| format!("cannot open and lock member/{FILE}"))?;
    match file.metadata() {
        Ok(found) if found.is_file() => Ok(file),
        _ => Err(format!("member/{FILE} is not a regular file")),
    }
}
