//! `get --decode`: Kubernetes' objects as YAML, and all other values as escaped bytes.

use api::mvccpb::KeyValue;
use server_base::kubernetes::{DecodeError, ManagedFields};

use super::super::exit::Exit;
use super::super::flags::{Flag, Flags, Kind};
use super::super::print::{Format, Shown, Style, write_out};
use super::super::tree::Mode;
use crate::cli::output::{note, printable};

pub(super) const DECODE: Flag = Flag::new(
    "decode",
    Kind::Bool(false),
    "Print Kubernetes' objects as YAML, and other values with escapes",
);
pub(super) const SHOW_MANAGED_FIELDS: Flag =
    Flag::new("show-managed-fields", Kind::Bool(false), "With --decode: print managedFields in full");

/// `None` without `--decode`.
pub(super) fn requested(flags: &Flags, style: Style) -> Result<Option<ManagedFields>, Exit> {
    if style.mode == Mode::Etcd {
        return Ok(None);
    }
    match (flags.bool(DECODE.name), flags.bool(SHOW_MANAGED_FIELDS.name)) {
        (false, false) => Ok(None),
        (false, true) => Err(Exit::bad_args("--show-managed-fields needs --decode")),
        _ if style.format != Format::Simple || style.hex => {
            Err(Exit::bad_args("--decode is only for `--write-out=simple`, without --hex"))
        }
        (true, false) => Ok(Some(ManagedFields::Folded)),
        (true, true) => Ok(Some(ManagedFields::Shown)),
    }
}

/// Without the keys, the objects are a stream of YAML documents.
pub(super) fn print(kvs: &[KeyValue], shown: Shown, managed_fields: ManagedFields) {
    for (at, kv) in kvs.iter().enumerate() {
        let heading = match shown {
            Shown::KeysAndValues => printable(&kv.key) + "\n",
            _ if at > 0 => "---\n".to_owned(),
            _ => String::new(),
        };
        let value = match server_base::kubernetes::decode(&kv.value) {
            Ok(object) => object.to_yaml(managed_fields),
            Err(error) => {
                if error != DecodeError::NotAnObject {
                    note(&format!("the value of {} is {error}", printable(&kv.key)));
                }
                printable(&kv.value) + "\n"
            }
        };
        write_out((heading + &value).as_bytes());
    }
}
