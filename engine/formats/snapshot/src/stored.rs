//! Restores a store from another member's stored form, which has none of the costs of etcd's format.

use std::io::{BufReader, Read};

use api::authpb;
use api::etcdserverpb::AlarmMember;
use engine::{ImportError, Store, StoredImport, SystemBucket, View};
use prost::Message as _;

use crate::restore::is_lease;
use crate::spill::Spill;
use crate::{Error, name_key};

/// Shorter than most extents, which then bypass the buffer.
const READ_BYTES: usize = 4 << 10;

/// Fills an empty store, including its membership and applied index. The caller then writes a checkpoint. A stream that
/// breaks off is an [`Error::Write`].
#[doc(hidden)]
pub fn restore_stored(stream: impl Read, store: &mut Store) -> Result<(), Error> {
    let mut import = StoredImport::begin(BufReader::with_capacity(READ_BYTES, stream)).map_err(convert)?;
    let mut spill = Spill::for_sorted_keys()?;
    let mut import_all = || {
        while import.import_next(store).map_err(convert)? {
            spill.after_change(store)?;
        }
        Ok::<(), Error>(())
    };
    let imported = import_all();
    // Reports a failed write first, because it is the cause of the store's later errors.
    spill.wait(store)?;
    imported?;
    import.finish(store).map_err(convert)?;
    check_system_buckets(&store.reader().view())
}

fn convert(error: ImportError) -> Error {
    match error {
        ImportError::Read(error) => Error::Write(error),
        ImportError::Store(error) => Error::Store(error),
        invalid => Error::Target(invalid.to_string()),
    }
}

/// The same checks as for a snapshot file.
fn check_system_buckets(view: &View) -> Result<(), Error> {
    for (bucket, is_valid) in [
        (SystemBucket::Lease, is_lease as fn(&[u8], &[u8]) -> bool),
        (SystemBucket::Alarm, |alarm, _| AlarmMember::decode(alarm).is_ok()),
        (SystemBucket::AuthUsers, |key, user| {
            authpb::User::decode(user).is_ok_and(|it| name_key(&it.name) == key)
        }),
        (SystemBucket::AuthRoles, |key, role| {
            authpb::Role::decode(role).is_ok_and(|it| name_key(&it.name) == key)
        }),
    ] {
        view.system_entries(bucket, |key, value| match is_valid(key, value) {
            true => Ok(()),
            false => Err(convert(ImportError::Invalid(format!("an entry of {bucket:?} is malformed")))),
        })?;
    }
    Ok(())
}
