//! Quarantines corrupt files. They are renamed, so each stays on its device.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context as _, Result};
use base::files;
use base::files::Disk;
use state::data_dir::DataDir;

use crate::config::Storage;

const ROOT: &str = "damaged";

pub(super) struct Quarantine {
    pub(super) database: PathBuf,
    /// The same as `database`, unless `--wal-dir` is set.
    log: PathBuf,
}

impl Quarantine {
    pub(super) fn of(data_dir: &Path, wal_dir: Option<&Path>, time: u64) -> Quarantine {
        let (member, name) = (files::member(data_dir), format!("{ROOT}/{time}"));
        Quarantine { database: member.join(&name), log: wal_dir.unwrap_or(&member).join(name) }
    }

    /// The directories that hold the files of all repairs.
    pub(super) fn roots(storage: &Storage) -> Vec<PathBuf> {
        let parents = [Some(storage.data_dir.join("member")), storage.wal_dir.clone()];
        parents.into_iter().flatten().map(|parent| parent.join(ROOT)).collect()
    }

    /// Like [`Quarantine::roots`], through the descriptors of `data_dir`.
    pub(super) fn locked_roots(data_dir: &DataDir) -> Result<[PathBuf; 2]> {
        let root = |parent: &Path| data_dir.locked(&parent.join(ROOT));
        Ok([root(data_dir.member().path())?, root(data_dir.wal_dir())?])
    }

    /// Moves the files that are not moved yet.
    pub(super) fn take(&self, disk: &dyn Disk, data_dir: &DataDir) -> io::Result<()> {
        let found = fs::read_dir(data_dir.wal_dir())?.collect::<io::Result<Vec<_>>>()?;
        // Spare segments carry their log's identity and no needed entries. A full disk gets their space first.
        let spares = found.iter().filter(|entry| entry.file_name().to_string_lossy().ends_with(".spare"));
        spares.map(fs::DirEntry::path).try_for_each(|spare| disk.remove(&spare))?;
        move_into(disk, &self.database, Some(data_dir.engine_file()).filter(|file| file.exists()))?;
        let wal_files = found.iter().filter(|entry| is_wal_file(&entry.file_name().to_string_lossy()));
        move_into(disk, &self.log.join("wal"), wal_files.map(fs::DirEntry::path))
    }

    /// Renames the directories of all repairs to `damaged.N`, where nothing deletes them.
    pub(super) fn keep_all(roots: &[PathBuf]) -> Result<()> {
        for root in roots.iter().filter(|root| root.is_dir()) {
            let mut names = (1..=u32::MAX).map(|number| root.with_extension(number.to_string()));
            let kept = names
                .find(|name| name.symlink_metadata().is_err())
                .with_context(|| format!("{} has no unused suffix", files::shown(root)))?;
            files::rename_synced(root, &kept).with_context(|| {
                format!("cannot rename {} to {}", files::shown(root), files::shown(&kept))
            })?;
            tracing::warn!(
                path = %files::shown(&kept),
                "set the files of earlier repairs aside, because this cluster may lack their data"
            );
        }
        Ok(())
    }

    /// Removes the files of the repairs before the one at `latest`.
    pub(super) fn remove_older(roots: &[PathBuf], latest: u64) {
        let dirs = roots.iter().filter_map(|root| fs::read_dir(root).ok());
        for entry in dirs.flatten().flatten() {
            let is_older = entry.file_name().to_string_lossy().parse().is_ok_and(|time: u64| time < latest);
            if !is_older {
                continue;
            }
            let path = entry.path();
            match fs::remove_dir_all(&path) {
                Ok(()) => {
                    tracing::info!(path = %files::shown(&path), "removed the files of an earlier repair")
                }
                Err(error) => {
                    tracing::warn!(path = %files::shown(&path), %error, "cannot remove the files of an earlier repair");
                }
            }
        }
    }
}

/// Segments and the files that refer to them. Other files are left alone.
fn is_wal_file(name: &str) -> bool {
    name.ends_with(".wal")
        || name.starts_with("installing-")
        || name == files::RESTORED
        || name == replication::MarkerFile::Diverged.name()
}

/// The directory is durable before the first rename, because a power cut would otherwise lose the files with it.
fn move_into(disk: &dyn Disk, dir: &Path, files: impl IntoIterator<Item = PathBuf>) -> io::Result<()> {
    files::create_dirs_on(disk, dir)?;
    for file in files {
        disk.rename(&file, &dir.join(file.file_name().unwrap_or_default()))?;
    }
    disk.sync_dir(dir)
}
