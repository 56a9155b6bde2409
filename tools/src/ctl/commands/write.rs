//! The commands that write to the key space: `put`, `del` and `compaction`.

use std::time::Duration;

use api::etcdserverpb as pb;
use api::etcdserverpb::kv_client::KvClient;
use base::text::{parse_int, quote};

use super::get::{check_exclusive, extent};
use super::input;
use crate::cli::{Command, Exit, Flag, Flags, Invocation, Kind, Mode, switch, write_err, write_out};
use crate::ctl::client::Retry;
use crate::ctl::print::Output;
use crate::ctl::range::{Extent, bounds};
use crate::ctl::session::Session;

pub(super) static PUT: Command = Command {
    usage: "put [options] <key> <value> (<value> can also be given from stdin)",
    short: "Puts the given key into the store",
    long: "
Puts the given key into the store.

When <value> begins with '-', <value> is interpreted as a flag.
Insert '--' for workaround:

$ put <key> -- <value>
$ put -- <key> <value>

If <value> isn't given as a command line argument and '--ignore-value' is not specified,
this command tries to read the value from standard input.

If <lease> isn't given as a command line argument and '--ignore-lease' is not specified,
this command tries to read the value from standard input.

For example,
$ cat file | put <key>
will store the content of the file to <key>.
",
    flags: &[
        Flag::new("lease", Kind::Text("0"), "lease ID (in hexadecimal) to attach to the key"),
        switch("prev-kv", "return the previous key-value pair before modification"),
        switch("ignore-value", "updates the key using its current value"),
        switch("ignore-lease", "updates the key using its current lease"),
    ],
    ..Command::running(put)
};

fn put(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let mode = invocation.mode();
    let from_stdin = || {
        input::prompt_at_terminal(mode, "the value: end it with Ctrl-D on a line of its own");
        input::rest().ok()
    };
    let request = put_request(&invocation.flags, &invocation.args, mode, from_stdin)?;
    let session = Session::open(&mut invocation)?;
    session.client.check_size(&request)?;
    let response = session.unary(Retry::No, KvClient::put, &request)?;
    session.print(&Output::Put(response))
}

/// Builds the request, also for a `put` in a txn. `read_value` supplies the value if it is not an argument.
pub(super) fn put_request(
    flags: &Flags,
    args: &[Vec<u8>],
    mode: Mode,
    read_value: impl FnOnce() -> Option<Vec<u8>>,
) -> Result<pb::PutRequest, Exit> {
    let usage_error = || Exit::bad_args("put command needs 1 argument and input from stdin or 2 arguments");
    let key = args.first().ok_or_else(usage_error)?;
    let ignore_value = flags.bool("ignore-value");
    if ignore_value && args.len() > 1 {
        return Err(Exit::bad_args("put command needs only 1 argument when 'ignore-value' is set"));
    }
    // etcdctl stores only the first word of an unquoted value.
    if args.len() > 2 && mode == Mode::Native {
        let message = "put command needs a key and one value: put a value of several words in quotes";
        return Err(Exit::bad_args(message));
    }
    let value = match args.get(1) {
        _ if ignore_value => Vec::new(),
        Some(value) => value.clone(),
        None => read_value().filter(|value| !value.is_empty()).ok_or_else(usage_error)?,
    };
    let lease = parse_int(flags.text("lease").as_bytes(), 16)
        .map_err(|why| Exit::bad_args(format!("bad lease ID ({why}), expecting ID in Hex")))?;
    Ok(pb::PutRequest {
        key: key.clone().into(),
        value: value.into(),
        lease,
        prev_kv: flags.bool("prev-kv"),
        ignore_value,
        ignore_lease: flags.bool("ignore-lease"),
    })
}

/// The time in which the user can cancel a range deletion.
const CANCEL_DELAY: Duration = Duration::from_secs(2);

pub(super) static DEL: Command = Command {
    usage: "del [options] <key> [range_end]",
    short: "Removes the specified key or range of keys [key, range_end)",
    flags: &[
        switch("prefix", "delete keys with matching prefix"),
        switch("prev-kv", "return deleted key-value pairs"),
        switch("from-key", "delete keys that are greater than or equal to the given key using byte compare"),
        switch("range", "delete range of keys"),
    ],
    ..Command::running(del)
};

fn del(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let request = del_request(&invocation.flags, &invocation.args)?;
    let session = Session::open(&mut invocation)?;
    session.client.check_size(&request)?;
    let response = session.unary(Retry::No, KvClient::delete_range, &request)?;
    session.print(&Output::Del(response))
}

/// Builds the request, also for a `del` in a txn. Warns and waits if a range is given without `--range`.
pub(super) fn del_request(flags: &Flags, args: &[Vec<u8>]) -> Result<pb::DeleteRangeRequest, Exit> {
    let (key, end) = match args {
        [key] => (key, None),
        [key, end] => (key, Some(&end[..])),
        _ => {
            let message = "del command needs one argument as key and an optional argument as range_end";
            return Err(Exit::bad_args(message));
        }
    };
    check_exclusive(flags, "prefix", "from-key")?;
    let extent = extent(flags, end)?;
    if let Extent::Until(end) = extent
        && !flags.bool("range")
    {
        write_err(&format!(
            "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds \
             to cancel. You can provide `--range` flag to avoid the delay.\n",
            quote(key),
            quote(end)
        ));
        std::thread::sleep(CANCEL_DELAY);
    }
    let (key, range_end) = bounds(key, extent);
    Ok(pb::DeleteRangeRequest { key, range_end, prev_kv: flags.bool("prev-kv") })
}

pub(super) static COMPACTION: Command = Command {
    usage: "compaction [options] <revision>",
    short: "Compacts the event history in etcd",
    flags: &[switch("physical", "'true' to wait for compaction to physically remove all old revisions")],
    ..Command::running(compaction)
};

fn compaction(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [revision] = invocation.arguments("compaction command needs 1 argument")?;
    let revision = parse_int(&revision, 10).map_err(Exit::error)?;
    let request = pb::CompactionRequest { revision, physical: invocation.flags.bool("physical") };
    let session = Session::open(&mut invocation)?;
    session.unary(Retry::No, KvClient::compact, &request)?;
    write_out(format!("compacted revision {revision}\n"));
    Ok(())
}
