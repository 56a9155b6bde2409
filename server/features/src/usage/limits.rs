//! The bounds of the statistics' memory, and of requests for them.

use net::front::grpc::{Code, Status};
use server_base::admin_api::gravenpb::{self as pb, clients_request, space_request};

/// Traffic and slow requests keep this much of a key.
pub const MAX_SAMPLED_KEY_BYTES: usize = 128;
/// Beyond this many clients without a connection, the less busy half is forgotten.
pub(crate) const MAX_DISCONNECTED_CLIENTS: usize = 8192;
pub(crate) const MAX_SLOW_REQUESTS: usize = 256;
pub(crate) const MAX_TRAFFIC_SECONDS: u32 = 3600;

const MAX_PREFIX_BYTES: usize = 4096;
const MAX_DEPTH: u32 = 16;
const MAX_CHILDREN: u32 = 10_000;
const MAX_ROWS: u32 = 1000;
const MAX_RECORD_SECONDS: u32 = 48 * 3600;
const MAX_SERIES_NAMES: usize = 64;
const MAX_SERIES_NAME_BYTES: usize = 64;
const MAX_CONVERSIONS: usize = 10_000;

/// A request's number, where 0 stands for the default.
pub(crate) fn or_default(given: u32, default: usize) -> usize {
    if given == 0 { default } else { given as usize }
}

fn invalid(text: impl std::fmt::Display) -> Status {
    Status::new(Code::InvalidArgument, format!("etcdserver: {text}"))
}

fn at_most<N: PartialOrd + std::fmt::Display>(field: &str, given: N, max: N) -> Result<(), Status> {
    if given > max {
        Err(invalid(format_args!("{field} is {given}, and must be at most {max}")))
    } else {
        Ok(())
    }
}

fn check_grouping(prefix: &[u8], separator: &[u8], depth: u32) -> Result<(), Status> {
    at_most("the length of prefix", prefix.len(), MAX_PREFIX_BYTES)?;
    at_most("the length of separator", separator.len(), 1)?;
    at_most("depth", depth, MAX_DEPTH)
}

/// Validates a request for space.
pub fn check_space(request: &pb::SpaceRequest) -> Result<(), Status> {
    check_grouping(&request.prefix, &request.separator, request.depth)?;
    at_most("limit", request.limit, MAX_CHILDREN)?;
    match space_request::Order::try_from(request.order).map_err(|_| invalid("unknown order"))? {
        space_request::Order::Key => at_most("depth", request.depth, 1),
        space_request::Order::Size if request.count_only || !request.start.is_empty() => {
            Err(invalid("start and count_only need the order KEY"))
        }
        space_request::Order::Size => Ok(()),
    }
}

/// Validates a request for traffic.
pub fn check_traffic(request: &pb::TrafficRequest) -> Result<(), Status> {
    check_grouping(&request.prefix, &request.separator, request.depth)?;
    at_most("seconds", request.seconds, MAX_TRAFFIC_SECONDS)?;
    at_most("limit", request.limit, MAX_ROWS)
}

/// Validates a request for clients.
pub fn check_clients(request: &pb::ClientsRequest) -> Result<(), Status> {
    clients_request::Order::try_from(request.order).map_err(|_| invalid("unknown order"))?;
    at_most("limit", request.limit, MAX_ROWS)
}

/// Validates a request for the times of revisions.
pub fn check_times(request: &pb::RevisionTimesRequest) -> Result<(), Status> {
    at_most("the number of revisions", request.revisions.len(), MAX_CONVERSIONS)?;
    at_most("the number of times", request.times_ms.len(), MAX_CONVERSIONS)
}

/// Validates a request for the record.
pub fn check_record(request: &pb::RecordRequest) -> Result<(), Status> {
    at_most("seconds", request.seconds, MAX_RECORD_SECONDS)?;
    at_most("step_seconds", request.step_seconds, MAX_RECORD_SECONDS)?;
    at_most("the number of series", request.series.len(), MAX_SERIES_NAMES)?;
    let longest = request.series.iter().map(String::len).max().unwrap_or(0);
    at_most("the length of the name of a series", longest, MAX_SERIES_NAME_BYTES)?;
    if request.end_ms < 0 { Err(invalid("end_ms must not be negative")) } else { Ok(()) }
}
