//! Creates the directory of a single-member cluster from etcd's.

use std::path::Path;

use replication::{Identity, InitialMember};
use state::snapshot::{InitialLog, NewMember};

use crate::convert::Error;
use crate::convert::members::record_of;
use crate::convert::source::Database;
use crate::etcd::{Directory, State};

/// Converts the database of `from`, and writes a log with the requests of `state`, which the member applies at its
/// first start. Returns the revision of the database.
pub fn import(from: &Directory, state: State, data_dir: &Path, wal_dir: Option<&Path>) -> Result<i64, Error> {
    let State { member, requests } = state;
    let crate::etcd::Identity { cluster_id, member_id } = from.identity();
    let members =
        vec![InitialMember { id: member.id, context: state::snapshot::encode_member(&record_of(&member)) }];
    let database = Database::open(from.database())?;
    let mut new = NewMember::begin(data_dir, wal_dir).map_err(Error::Target)?;
    database.restore_into(new.store(), &|_| ())?;
    let identity = Identity { cluster_id, member_id };
    new.complete(InitialLog { identity, members, requests }).map_err(Error::Target)
}
