//! What etcd's database records about its member: the last applied entry, the versions and the membership.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;

use state::bolt::{Entry, Reader};

use crate::etcd::Error;
use crate::etcd::members::{Member, Members};
use crate::etcd::snapshot::Position;

#[derive(Default)]
pub(crate) struct Database {
    pub(crate) path: PathBuf,
    /// The file is missing or empty, or etcd was killed before it created the bucket of keys.
    pub(crate) is_lost: bool,
    /// etcd 3.4 records no term.
    pub(crate) applied: Position,
    pub(crate) cluster_version: Option<String>,
    /// etcd records it since 3.6.
    pub(crate) storage_version: Option<String>,
    /// Up to etcd 3.5, this may include removed members and miss promotions.
    pub(crate) members: Members,
    /// The ids of the current and the removed members.
    pub(crate) member_ids: BTreeSet<u64>,
}

impl Database {
    pub(crate) fn read(path: PathBuf) -> Result<Database, Error> {
        let failed = |source| Error::Database { path: path.clone(), source };
        let reader = Reader::open(File::open(&path).map_err(Error::io("open", &path))?).map_err(failed)?;
        let mut database = Database { path: path.clone(), ..Database::default() };
        database.is_lost = reader.bucket(b"key").map_err(failed)?.is_none();
        for name in ["meta", "cluster", "members", "members_removed"] {
            let Some(bucket) = reader.bucket(name.as_bytes()).map_err(failed)? else { continue };
            let mut cursor = reader.cursor(bucket).map_err(failed)?;
            while let Some(entry) = cursor.next().map_err(failed)? {
                if let Entry::Record { key, value } = entry {
                    let key = String::from_utf8_lossy(key);
                    database.add(name, &key, value).ok_or_else(|| {
                        Error::foreign(&path, format!("its bucket \"{name}\" has an invalid {key:?}"))
                    })?;
                }
            }
        }
        database.is_lost &= database.applied.index == 0;
        Ok(database)
    }

    /// `None` if the record is invalid.
    fn add(&mut self, bucket: &str, key: &str, value: &[u8]) -> Option<()> {
        let number = || value.first_chunk().copied().map(u64::from_be_bytes);
        let text = || Some(String::from_utf8_lossy(value).into_owned());
        match (bucket, key, u64::from_str_radix(key, 16)) {
            ("meta", "consistent_index", _) => self.applied.index = number()?,
            ("meta", "term", _) => self.applied.term = number()?,
            ("meta", "storageVersion", _) => self.storage_version = text(),
            ("cluster", "clusterVersion", _) => self.cluster_version = text(),
            ("members", _, Ok(id)) => {
                self.members.known.insert(id, Member { id, ..serde_json::from_slice(value).ok()? });
                self.member_ids.insert(id);
            }
            ("members_removed", _, Ok(id)) => {
                self.members.removed.insert(id);
                self.member_ids.insert(id);
            }
            _ => {}
        }
        Some(())
    }

    /// Whether it lists the members of a cluster whose version is at least 3.`minor`.
    pub(crate) fn has_members_since(&self, minor: u32) -> bool {
        let found = || self.cluster_version.as_deref()?.strip_prefix("3.")?.split('.').next()?.parse().ok();
        !self.members.known.is_empty() && found() >= Some(minor)
    }
}
