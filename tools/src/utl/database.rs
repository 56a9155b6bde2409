//! Reads the database file that a command is given. A member's database lacks the writes since its last checkpoint, so
//! its log is applied too.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::files;
use engine::{OsFile, Store, View};
use etcd_store::etcd::{Cluster, Directory};
use state::cluster::Membership;
use tempfile::TempDir;

use super::data_dir::{find_wal_dir, path_error};
use super::lock::{data_dir_of_database, full_paths};
use crate::cli::{Flag, Invocation, Mode, switch, text_flag, write_err};

pub(super) const SKIP_LOG: Flag = switch(
    "skip-log",
    "Read a member's database without its log, and lose the writes since its last checkpoint",
);

pub(super) const fn wal_dir_flag(name: &'static str) -> Flag {
    text_flag(name, "For a member's database: its --wal-dir, if the log is not found")
}

/// Where the log of a member's database is.
pub(super) struct SourceLog {
    wal_dir: Option<PathBuf>,
    wal_dir_flag: &'static str,
    is_skipped: bool,
    mode: Mode,
}

impl SourceLog {
    pub(super) fn of(invocation: &Invocation<'_>, wal_dir: &Flag) -> SourceLog {
        SourceLog {
            wal_dir: invocation.path_flag(wal_dir.name),
            wal_dir_flag: wal_dir.name,
            is_skipped: invocation.flags.bool(SKIP_LOG.name),
            mode: invocation.mode(),
        }
    }

    /// The state of a Graven database at the end of its log, or `None` for a file of another format. Temporary files
    /// go to `scratch`. The caller has locked the member. Also returns how many of the entries are not known to be committed.
    pub(super) fn read(&self, path: &Path, scratch: &Path) -> Result<Option<(View, u64)>, String> {
        let file = OsFile::open_read_only(path).map_err(|error| path_error(path, &error))?;
        let failed = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
        let applied = match engine::applied(&file) {
            Err(engine::Error::Foreign(_) | engine::Error::Io { .. }) => {
                return self.check_log_of_etcd(path).map(|()| None);
            }
            applied => applied.map_err(|error| failed(&error))?,
        };

        let mut is_complete = false;
        if !self.is_skipped
            && let Some((data_dir, _link)) = data_dir_of(path, scratch).map_err(|error| failed(&error))?
        {
            is_complete = state::data_dir::has_stopped_at(&data_dir, applied.index);
            match self.apply(path, &data_dir, scratch) {
                Ok(state) => return Ok(Some(state)),
                Err(error) if is_complete => write_err(&format!(
                    "cannot apply the log ({error}); the member has stopped in order, so its database is complete\n"
                )),
                Err(error) => return Err(self.without_log(path, &error)),
            }
        } else if self.wal_dir.is_some() {
            let flag = self.wal_dir_flag;
            return Err(failed(&format_args!(
                "--{flag} is for the file db in a member's directory, whose log is not skipped"
            )));
        }

        let store = match Store::open(Arc::new(file), engine::Options::default()) {
            // The file is empty, and the engine failed to initialize it because it is read-only.
            Err(engine::Error::Io { .. }) if applied.index == 0 => return Ok(None),
            store => store.map_err(|error| failed(&error))?,
        };
        if store.open_info().generation == 0 {
            return Err(failed(
                &"it is a member's database before its first checkpoint: the log has all its data",
            ));
        }
        if !is_complete {
            write_err(&format!(
                "{} is a member's database, and is read without a log: it ends at its last checkpoint\n",
                path.display()
            ));
        }
        Ok(Some((store.reader().view(), 0)))
    }

    /// Changes that outgrow the memory go to a copy of the database.
    fn apply(&self, database: &Path, data_dir: &Path, scratch: &Path) -> Result<(View, u64), String> {
        let wal_dir = find_wal_dir(data_dir, self.wal_dir.as_deref());
        let wal_dir =
            wal_dir.map_err(|error| error.replace("--wal-dir", &format!("--{}", self.wal_dir_flag)))?;
        let wal_dir = wal_dir.as_deref();
        let copy = || {
            let mut copy = tempfile::tempfile_in(scratch)?;
            io::copy(&mut File::open(database)?, &mut copy).map(|_| copy)
        };
        let read = match graven::read_to_end(data_dir, wal_dir, None) {
            Err(graven::Error::OutOfMemory { .. }) => {
                let copy = copy().map_err(|error| {
                    format!("it needs a copy of the database in {}", path_error(scratch, &error))
                })?;
                graven::read_to_end(data_dir, wal_dir, Some(copy))
            }
            read => read,
        };
        let view = read.map_err(|error| error.to_string())?.store().reader().view();
        // A member without peers has committed its whole log.
        if Membership::load(view.contents()).map_err(|error| error.to_string())?.members.len() <= 1 {
            return Ok((view, 0));
        }
        let io: Arc<dyn wal::Io> = Arc::new(wal::OsIo::new());
        let log = wal::Summary::read(wal_dir.unwrap_or(&files::wal(data_dir)), &io);
        let log = log.map_err(|error| error.to_string())?;
        Ok((view, log.last_index.saturating_sub(log.hard_state.unwrap_or_default().commit)))
    }

    fn without_log(&self, path: &Path, error: &dyn std::fmt::Display) -> String {
        format!(
            "{} may lack its member's last writes, and the log cannot be applied: {error}. Give --{} if the log is \
             elsewhere, or --skip-log to do without those writes",
            path.display(),
            self.wal_dir_flag
        )
    }

    /// etcd's database may lack its last writes too. etcdutl ignores that.
    fn check_log_of_etcd(&self, path: &Path) -> Result<(), String> {
        let database = full_paths(path).find(|file| file.ends_with("member/snap/db"));
        let data_dir = database.as_deref().and_then(|file| file.ancestors().nth(3));
        let has_log = |dir: &&Path| self.wal_dir.is_some() || files::wal(dir).is_dir();
        let Some(data_dir) =
            data_dir.filter(has_log).filter(|_| self.mode == Mode::Native && !self.is_skipped)
        else {
            return Ok(());
        };
        let state =
            Directory::open(data_dir, self.wal_dir.as_deref()).and_then(|dir| dir.state(Cluster::Forced));
        if state.map_err(|error| self.without_log(path, &error))?.requests.is_empty() {
            return Ok(());
        }
        Err(format!(
            "{} lacks the last writes of etcd's log: convert the directory with `gravenutl import`, or give \
             --skip-log to do without them",
            path.display()
        ))
    }
}

/// The data directory of a member's database, or `None` for a lone file. If `member/` has another name, as a copy
/// may, that is a temporary directory with a link to it.
fn data_dir_of(database: &Path, scratch: &Path) -> io::Result<Option<(PathBuf, Option<TempDir>)>> {
    if let Some(data_dir) = data_dir_of_database(database) {
        return Ok(Some((data_dir, None)));
    }
    let parents = full_paths(database).filter(|file| file.ends_with("db"));
    let member = parents
        .filter_map(|file| file.parent().map(Path::to_owned))
        .find(|dir| dir.join(files::MARKER).is_file() || !files::log_files(&dir.join("wal")).is_empty());
    let Some(member) = member else { return Ok(None) };
    let data_dir = tempfile::tempdir_in(scratch)?;
    std::os::unix::fs::symlink(member, files::member(data_dir.path()))?;
    Ok(Some((data_dir.path().to_owned(), Some(data_dir))))
}
