//! The `defrag` command. It handles one endpoint at a time.

use std::time::Instant;

use api::etcdserverpb as pb;
use base::text::format_duration;
use server_base::admin_api::Defragmented;
use tonic::Request;
use tonic::client::Grpc;
use tonic::transport::Channel;

use super::endpoint::targets;
use super::learners::{allow_learner, note_staleness};
use crate::cli::{Arguments, Code, Command, Exit, Invocation, Mode, switch, write_err, write_line};
use crate::ctl::session::Session;

pub(super) static DEFRAG: Command = Command {
    usage: "defrag",
    short: "Defragments the storage of the etcd members with given endpoints",
    inherited: &[switch("cluster", "use all endpoints from the cluster member list")],
    arguments: Arguments::Rejected,
    ..Command::running(run)
};

/// Continues with the remaining endpoints after a failure. A learner's failure counts too, because success says that
/// deleted data is erased on all members.
fn run(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let session = Session::open(&mut invocation)?;
    let mode = session.style.mode;
    let mut result = Ok(());
    for target in targets(&session, &invocation)? {
        let endpoint = &target.endpoint;
        let started = Instant::now();
        let defragment = async |service: &mut Grpc<Channel>, request: Request<_>| {
            let response = Defragmented::call(service, allow_learner(request, mode)).await;
            // A replica erases only what it knows to be compacted.
            response.inspect(|response| note_staleness(response, mode))
        };
        let outcome = target.call_if_responding(&session, defragment, &pb::DefragmentRequest {});
        let took = format_duration(i64::try_from(started.elapsed().as_nanos()).unwrap_or(i64::MAX));
        match outcome {
            Ok(Defragmented { old_copies }) if mode == Mode::Native && !old_copies.is_empty() => {
                write_err(&format!(
                    "Defragmented etcd member[{endpoint}]. took {took}. Deleted data remains in its old copies \
                     {old_copies:?}: remove them on its machine if they are not needed\n"
                ));
                result = result.and(Err(Exit::silent(Code::Incomplete)));
            }
            Ok(_) => write_line(format!("Finished defragmenting etcd member[{endpoint}]. took {took}")),
            Err(failure) => {
                write_err(&format!(
                    "Failed to defragment etcd member[{endpoint}]. took {took}. ({failure})\n"
                ));
                result = Err(Exit::silent(Code::Error));
            }
        }
    }
    result
}
