//! The `compaction` command.

use api::etcdserverpb as pb;
use api::etcdserverpb::kv_client::KvClient;
use base::text::parse_int;

use crate::cli::{Command, Exit, Invocation, switch, write_out};
use crate::ctl::client::Retry;
use crate::ctl::session::Session;

pub(super) static COMPACTION: Command = Command {
    usage: "compaction [options] <revision>",
    short: "Compacts the event history in etcd",
    flags: &[switch("physical", "'true' to wait for compaction to physically remove all old revisions")],
    ..Command::running(run)
};

fn run(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [revision] = invocation.arguments("compaction command needs 1 argument")?;
    let revision = parse_int(&revision, 10).map_err(Exit::error)?;
    let request = pb::CompactionRequest { revision, physical: invocation.flags.bool("physical") };
    let session = Session::open(&mut invocation)?;
    session.unary(Retry::No, KvClient::compact, &request)?;
    write_out(format!("compacted revision {revision}\n"));
    Ok(())
}
