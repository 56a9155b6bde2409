//! A server's access to its witness: the credentials, and the files in the data directory.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, RandomState};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fs, io};

use features::witness::{Credentials, Location, Problem, Seen, Store};
use net::front::tls::CertificateExpiry;
use state::data_dir::{DataDir, DataDirError};

use super::repair;
use crate::member::WitnessHost;

/// The name of the file in `member/`.
const SEEN_FILE: &str = "witness";

pub(super) struct ServerWitnessHost {
    credentials: Credentials,
    /// Weak, so that the directory is unlocked when the member stops.
    data_dir: Weak<DataDir>,
    had_format: bool,
}

impl ServerWitnessHost {
    pub(super) fn new(credentials: Credentials, data_dir: &Arc<DataDir>) -> Result<Self, DataDirError> {
        let had_format = data_dir.has_witness_format()?;
        Ok(ServerWitnessHost { credentials, data_dir: Arc::downgrade(data_dir), had_format })
    }

    fn data_dir(&self) -> io::Result<Arc<DataDir>> {
        self.data_dir.upgrade().ok_or_else(|| io::Error::other("the member has stopped"))
    }

    fn in_member_dir<T>(&self, access: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
        let data_dir = self.data_dir()?;
        access(&data_dir.locked(data_dir.member().path()).map_err(io::Error::other)?)
    }
}

impl WitnessHost for ServerWitnessHost {
    fn open(&self, location: &Location) -> Arc<dyn Store> {
        features::witness::open(location, &self.credentials)
    }

    fn credentials_version(&self, url: &str, unix_time: Duration) -> Result<u64, Problem> {
        let Credentials { cacert, cert, key, password_file, .. } = &self.credentials;
        let chain = cert.as_deref().filter(|_| url.starts_with("https:")).map(CertificateExpiry::of_file);
        let not_after = chain.and_then(|chain| Some(chain.first()?.not_after));
        if not_after.is_some_and(|time| time < unix_time.as_secs().cast_signed()) {
            return Err(Problem::Expired);
        }
        let files = [cacert, cert, key, password_file];
        let times = files.map(|file| fs::metadata(file.as_ref()?).ok()?.modified().ok());
        Ok(BuildHasherDefault::<DefaultHasher>::new().hash_one(times))
    }

    fn new_instance(&self) -> u64 {
        RandomState::new().hash_one(())
    }

    fn load_seen(&self) -> Seen {
        let seen = match self.in_member_dir(|dir| fs::read(dir.join(SEEN_FILE))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Seen::default(),
            read => read.ok().and_then(|bytes| Seen::decode(&bytes)),
        };
        seen.unwrap_or_else(|| {
            tracing::warn!(
                "cannot read member/{SEEN_FILE}; the member trusts the witness's record as it finds it"
            );
            Seen::default()
        })
    }

    fn save_seen(&self, seen: &Seen) -> io::Result<()> {
        self.in_member_dir(|dir| base::files::write_atomic(&dir.join(SEEN_FILE), &seen.encode()))
    }

    fn had_format(&self) -> bool {
        self.had_format
    }

    fn set_format(&self, has_witness: bool) -> io::Result<()> {
        self.data_dir()?.set_witness_format(has_witness).map_err(io::Error::other)
    }

    fn set_two_copies(&self, has_two_copies: bool) -> io::Result<()> {
        self.in_member_dir(|dir| repair::set_two_copies(dir, has_two_copies))
    }
}
