//! The `del` command.

use std::time::Duration;

use api::etcdserverpb as pb;
use api::etcdserverpb::kv_client::KvClient;
use base::text::quote;

use super::get::{check_exclusive, extent};
use crate::cli::{Command, Exit, Flags, Invocation, switch, write_err};
use crate::ctl::client::Retry;
use crate::ctl::print::Output;
use crate::ctl::range::{Extent, bounds};
use crate::ctl::session::Session;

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
    ..Command::running(run)
};

fn run(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let request = request(&invocation.flags, &invocation.args)?;
    let session = Session::open(&mut invocation)?;
    session.client.check_size(&request)?;
    let response = session.unary(Retry::No, KvClient::delete_range, &request)?;
    session.print(&Output::Del(response))
}

/// Builds the request, also for a `del` in a txn. Warns and waits if a range is given without `--range`.
pub(super) fn request(flags: &Flags, args: &[Vec<u8>]) -> Result<pb::DeleteRangeRequest, Exit> {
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
