//! Data directories. They are real, so that production code marks, moves and deletes them. But their `db` holds only the
//! number of a [`Volume`], a fake disk with the database and the log.

use std::fs;
use std::path::{Path, PathBuf};

use api::graven::MemberRecord;
use base::files;
use replication::Bootstrap;
use state::data_dir::DataDir;

use crate::simulation::disk_faults::Disk;

#[derive(Clone)]
pub(super) struct Volume {
    pub(super) disk: Disk,
    pub(super) cluster_id: u64,
    pub(super) member_id: u64,
    pub(super) bootstrap: Bootstrap,
    /// The members that it knows before its database lists it.
    pub(super) first_peers: Vec<MemberRecord>,
}

/// An operator's copy of a directory.
#[derive(Clone)]
pub(super) struct Backup {
    files: Vec<(PathBuf, Vec<u8>)>,
    /// By the path of their `db`.
    volumes: Vec<(PathBuf, Volume)>,
}

#[derive(Default)]
pub(super) struct Volumes(pub(super) Vec<Volume>);

impl Volumes {
    /// Makes `data_dir` the directory of a new volume.
    pub(super) fn create(&mut self, data_dir: &Path, volume: Volume) {
        drop(DataDir::open(data_dir, None).unwrap());
        fs::write(files::wal(data_dir).join("0000000000000001.wal"), "").unwrap();
        self.add(&files::database(data_dir), volume);
    }

    fn add(&mut self, database: &Path, volume: Volume) {
        fs::create_dir_all(database.parent().unwrap()).unwrap();
        fs::write(database, self.0.len().to_string()).unwrap();
        self.0.push(volume);
    }

    /// An atomic snapshot, which has what a power cut would leave.
    pub(super) fn back_up(&self, data_dir: &Path, seed: u64) -> Backup {
        let mut backup = Backup { files: Vec::new(), volumes: Vec::new() };
        for path in files_below(data_dir) {
            let name = path.strip_prefix(data_dir).unwrap().to_owned();
            if let Some(volume) = number_in(&path).map(|number| &self.0[number]) {
                let disk = Disk::new(volume.disk.fake.power_cut(seed).image(), true);
                backup.volumes.push((name, Volume { disk, ..volume.clone() }));
            } else {
                backup.files.push((name, fs::read(&path).unwrap()));
            }
        }
        backup
    }

    /// Replaces all of `data_dir`.
    pub(super) fn restore(&mut self, backup: &Backup, data_dir: &Path) {
        clear(data_dir);
        for (name, bytes) in &backup.files {
            fs::create_dir_all(data_dir.join(name).parent().unwrap()).unwrap();
            fs::write(data_dir.join(name), bytes).unwrap();
        }
        for (name, volume) in &backup.volumes {
            let disk = Disk::new(volume.disk.fake.image(), true);
            self.add(&data_dir.join(name), Volume { disk, ..volume.clone() });
        }
    }
}

/// The volume of the member in this directory.
pub(super) fn volume_in(data_dir: &Path) -> Option<usize> {
    number_in(&files::database(data_dir))
}

/// Includes those that were set aside or quarantined.
pub(super) fn volumes_below(dir: &Path) -> Vec<usize> {
    files_below(dir).iter().filter_map(|path| number_in(path)).collect()
}

pub(super) fn clear(data_dir: &Path) {
    fs::remove_dir_all(data_dir).and_then(|()| fs::create_dir(data_dir)).unwrap();
}

fn number_in(path: &Path) -> Option<usize> {
    path.ends_with("db").then(|| fs::read_to_string(path).ok())??.parse().ok()
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> =
        paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect();
    files.sort();
    files
}
