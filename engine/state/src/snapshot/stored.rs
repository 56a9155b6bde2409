//! Restores a store from another member's stored form, which has none of the costs of etcd's format.

use std::io::{BufReader, Read};

use api::authpb;
use engine::{ImportError, Store, StoredImport, SystemBucket, View};
use prost::Message as _;

use crate::snapshot::restore::{is_alarm, is_lease};
use crate::snapshot::restore_writer::RestoreWriter;
use crate::snapshot::{Error, name_key};

/// Shorter than most extents, which then bypass the buffer.
const READ_BYTES: usize = 4 << 10;

/// Fills an empty store, including its membership and applied index. The caller then writes a checkpoint. A stream that
/// breaks off is an [`Error::Write`].
pub fn restore_stored(stream: impl Read, store: &mut Store) -> Result<(), Error> {
    let mut import = StoredImport::begin(BufReader::with_capacity(READ_BYTES, stream)).map_err(convert)?;
    let mut writer = RestoreWriter::for_sorted_keys();
    let imported = import_all(&mut import, store, &mut writer);
    // Reports a failed write first, because it is the cause of the store's later errors.
    writer.wait(store)?;
    imported?;
    import.finish(store).map_err(convert)?;
    check_system_buckets(&store.reader().view())
}

fn import_all(
    import: &mut StoredImport<impl Read>,
    store: &mut Store,
    writer: &mut RestoreWriter,
) -> Result<(), Error> {
    while import.import_next(store).map_err(convert)? {
        writer.after_change(store)?;
    }
    Ok(())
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
    check_bucket(view, SystemBucket::Lease, is_lease)?;
    check_bucket(view, SystemBucket::Alarm, |alarm, _| is_alarm(alarm))?;
    check_bucket(view, SystemBucket::AuthUsers, |key, user| {
        authpb::User::decode(user).is_ok_and(|user| name_key(&user.name) == key)
    })?;
    check_bucket(view, SystemBucket::AuthRoles, |key, role| {
        authpb::Role::decode(role).is_ok_and(|role| name_key(&role.name) == key)
    })
}

fn check_bucket(view: &View, bucket: SystemBucket, is_valid: fn(&[u8], &[u8]) -> bool) -> Result<(), Error> {
    view.system_entries(bucket, |key, value| {
        if !is_valid(key, value) {
            return Err(convert(ImportError::Invalid(format!("an entry of {bucket:?} is malformed"))));
        }
        Ok(())
    })
}
