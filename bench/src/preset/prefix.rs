//! Checks that the prefix is empty before a check, and deletes its keys afterwards.

use api::etcdserverpb::{
    CompactionRequest, CompactionResponse, DefragmentRequest, DefragmentResponse, DeleteRangeRequest,
    DeleteRangeResponse, RangeRequest, RangeResponse,
};
use prost::Message;
use server_base::prefix::end_of;

use super::{Check, CheckError};
use crate::calls::{Login, call_once};
use crate::client::{Client, Method, Target, call_unary};
use crate::error::{Error, Result};
use crate::load::check_store;
use crate::measure::{PanicCleanup, Stop, print_line};

/// Fails if the prefix has a key, or if the cleanup would compact or defragment other keys.
pub(super) fn check_empty(check: &Check<'_>) -> Result<(), CheckError> {
    let (target, config, prefix) = (&check.target, check.request, &check.request.prefix);
    if (config.auto_compact || config.auto_defrag) && !config.allow_other_keys {
        check_store(target, prefix)?;
    }
    let request = RangeRequest {
        key: prefix.as_bytes().to_vec().into(),
        range_end: end_of(prefix.as_bytes()).into(),
        limit: 1,
        ..RangeRequest::default()
    };
    let mut client = Client::connect(target, 1)?;
    let response: RangeResponse = call_unary(&mut client, 0, Method::Range, &request)
        .map_err(|failure| Error::Usage(format!("cannot read the prefix {prefix:?}: {failure}")))?;
    if response.kvs.is_empty() { Ok(()) } else { Err(CheckError::HasKeys) }
}

/// While the returned value is alive, a panic deletes the keys with this prefix.
pub(super) fn clean_on_panic(target: &Target, prefix: &str) -> PanicCleanup {
    let (target, prefix) = (target.clone(), prefix.to_owned());
    // The process is about to abort, so a failure cannot be reported.
    PanicCleanup::new(move || drop(delete(&target, None, &prefix)))
}

fn delete(target: &Target, login: Option<&dyn Login>, prefix: &str) -> Result<DeleteRangeResponse> {
    let request = DeleteRangeRequest {
        key: prefix.as_bytes().to_vec().into(),
        range_end: end_of(prefix.as_bytes()).into(),
        ..DeleteRangeRequest::default()
    };
    slow_call(target, login, 0, Method::DeleteRange, &request, "delete the keys of this check")
}

/// Deletes the check's keys, then compacts and defragments if requested.
pub(super) fn clean(check: &Check<'_>) -> Result<()> {
    let (target, config, login) = (&check.target, check.request, Some(check.login));
    let deleted = delete(target, login, &config.prefix)?;
    if config.auto_compact {
        let revision = deleted.header.map_or(0, |header| header.revision);
        print_line(format_args!("Compacting with revision {revision}"));
        let request = CompactionRequest { revision, physical: true };
        let _: CompactionResponse = slow_call(target, login, 0, Method::Compact, &request, "compact")?;
        print_line(format_args!("Compacted with revision {revision}"));
    }
    if config.auto_defrag {
        for connection in 0..target.endpoints.len() {
            let name = target.endpoint(connection).to_string();
            print_line(format_args!("Defragmenting {name:?}"));
            let request = DefragmentRequest {};
            let _: DefragmentResponse =
                slow_call(target, login, connection, Method::Defragment, &request, "defragment")?;
            print_line(format_args!("Defragmented {name:?}"));
        }
    }
    Ok(())
}

/// Makes one call with a long timeout. It also runs after Ctrl-C.
pub(crate) fn slow_call<A: Message + Default>(
    target: &Target,
    login: Option<&dyn Login>,
    endpoint: usize,
    method: Method,
    request: &impl Message,
    what: &str,
) -> Result<A> {
    let mut client = Client::connect(&target.only(endpoint), 1)?;
    let response = call_once(&mut client, &Stop::default(), login, method, request)?;
    response.map_err(|why| Error::Wrong(format!("cannot {what}: {why}")))
}
