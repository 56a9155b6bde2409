//! The `get` command.
//!
//! With `--decode`, it prints Kubernetes' objects as YAML, and all other values as escaped bytes.

use std::io::IsTerminal;

use api::etcdserverpb as pb;
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::mvccpb::KeyValue;
use base::text::quote;
use server_base::kubernetes::{DecodeError, ManagedFields};
use tonic::Request;
use tonic::transport::Channel;

use crate::cli::{
    Code, Command, Exit, Flag, Flags, Format, Invocation, Kind, Mode, note, printable, switch, text_flag,
    write_out,
};
use crate::ctl::client::{CallError, Retry};
use crate::ctl::learner_metadata::note_staleness;
use crate::ctl::print::{Output, Shown};
use crate::ctl::range::{Extent, bounds};
use crate::ctl::session::Session;

/// etcdctl's flags, and the given ones.
macro_rules! flags {
    ($($own:expr),*) => {&[
        Flag::new("consistency", Kind::Text("l"), "Linearizable(l) or Serializable(s)"),
        text_flag("order", "Order of results; ASCEND or DESCEND (ASCEND by default)"),
        text_flag("sort-by", "Sort target; CREATE, KEY, MODIFY, VALUE, or VERSION"),
        Flag::new("limit", Kind::Int(0), "Maximum number of results"),
        switch("prefix", "Get keys with matching prefix"),
        switch("from-key", "Get keys that are greater than or equal to the given key using byte compare"),
        Flag::new("rev", Kind::Int(0), "Specify the kv revision"),
        switch("keys-only", "Get only the keys"),
        switch("count-only", "Get only the count"),
        switch("print-value-only", "Only write values when using the \"simple\" output format"),
        Flag::new("min-create-rev", Kind::Int(0), "Minimum create revision"),
        Flag::new("max-create-rev", Kind::Int(0), "Maximum create revision"),
        Flag::new("min-mod-rev", Kind::Int(0), "Minimum modification revision"),
        Flag::new("max-mod-rev", Kind::Int(0), "Maximum modification revision"),
        switch("stream", "Use the RangeStream RPC"),
        $($own,)*
    ]};
}

pub(super) static NATIVE_GET: Command = Command { flags: flags![DECODE, SHOW_MANAGED_FIELDS], ..GET };

/// The command of etcdctl, and of a `txn` script.
pub(super) static GET: Command = Command {
    usage: "get [options] <key> [range_end]",
    short: "Gets the key or a range of keys",
    flags: flags![],
    ..Command::running(run)
};

fn run(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let mode = invocation.mode();
    let request = request(&invocation.flags, &invocation.args, mode)?;
    let is_single = request.range_end.is_empty();
    let mut session = Session::open(&mut invocation)?;
    let flags = &invocation.flags;
    let decoding = if mode == Mode::Native { decoding(flags)? } else { None };
    if decoding.is_some() && (session.style.format != Format::Simple || session.style.hex) {
        return Err(Exit::bad_args("--decode is only for `--write-out=simple`, without --hex"));
    }
    let response = if flags.bool("stream") {
        stream(&session, &request)?
    } else {
        session.client.check_size(&request)?;
        let range = async |kv: &mut KvClient<Channel>, sent: Request<pb::RangeRequest>| {
            let response = kv.range(sent).await?;
            if request.serializable {
                note_staleness(&response, mode);
            }
            Ok(response)
        };
        session.unary(Retry::Yes, range, &request)?
    };
    if flags.bool("count-only") && session.style.format != Format::Fields {
        return Err(Exit::bad_args("--count-only is only for `--write-out=fields`"));
    }
    if flags.bool("print-value-only") {
        if session.style.format != Format::Simple {
            return Err(Exit::bad_args("print-value-only is only for `--write-out=simple`"));
        }
        // Redirected output gets the exact bytes, so a stored file comes back unchanged. A terminal gets a newline.
        let is_raw = is_single && mode == Mode::Native && !std::io::stdout().is_terminal();
        session.style.shown = if is_raw { Shown::Bytes } else { Shown::Values };
    }
    if let Some(managed_fields) = decoding {
        print_decoded(&response.kvs, session.style.shown, managed_fields);
        return Ok(());
    }
    session.print(&Output::Get(response))
}

/// Merges the chunks of a RangeStream into one response.
fn stream(session: &Session, request: &pb::RangeRequest) -> Result<pb::RangeResponse, CallError> {
    let merge = async |kv: &mut KvClient<Channel>, sent: Request<pb::RangeRequest>| {
        let response = kv.range_stream(sent).await?;
        if request.serializable {
            note_staleness(&response, session.style.mode);
        }
        let mut chunks = response.into_inner();
        let mut whole = pb::RangeResponse::default();
        while let Some(chunk) = chunks.message().await? {
            let mut part = chunk.range_response.unwrap_or_default();
            whole.kvs.append(&mut part.kvs);
            whole.header = part.header.or(whole.header);
            whole.more |= part.more;
            whole.count = whole.count.max(part.count);
        }
        Ok(tonic::Response::new(whole))
    };
    session.unary(Retry::No, merge, request)
}

const USAGE_ERROR: &str = "get command needs one argument as key and an optional argument as range_end";

/// Builds the request, also for a `get` in a txn.
pub(super) fn request(flags: &Flags, args: &[Vec<u8>], mode: Mode) -> Result<pb::RangeRequest, Exit> {
    let (key, end) = match args {
        // etcdctl ignores all arguments after the second.
        [_, _, _, ..] if mode == Mode::Native => return Err(Exit::bad_args(USAGE_ERROR)),
        [] => return Err(Exit::bad_args(USAGE_ERROR)),
        [key] => (key, None),
        [key, end, ..] => (key, Some(&end[..])),
    };
    check_exclusive(flags, "prefix", "from-key")?;
    check_exclusive(flags, "keys-only", "count-only")?;
    let serializable = is_serializable(flags.text("consistency"))?;
    let extent = extent(flags, end)?;
    let order = sort_order(flags.text("order"))?;
    let target = sort_target(flags.text("sort-by"))?;
    // Keys are in ascending order anyway. Requesting that order would make the server sort the whole range.
    let order = if target == SortTarget::Key && order == SortOrder::Ascend { SortOrder::None } else { order };
    let (key, range_end) = bounds(key, extent);
    let bound = |name| flags.int(name).max(0);
    for (min, max, shown) in [
        ("min-create-rev", "max-create-rev", ("getMinCreateRev", "getMaxCreateRev")),
        ("min-mod-rev", "max-mod-rev", ("getMinModRev", "getMaxModRev")),
    ] {
        let (low, high) = (flags.int(min), flags.int(max));
        if high > 0 && low > high {
            return Err(Exit::new(Code::BadFeature, format!("{}(={low}) > {}(={high})", shown.0, shown.1)));
        }
    }
    Ok(pb::RangeRequest {
        key,
        range_end,
        limit: flags.int("limit"),
        revision: bound("rev"),
        sort_order: order.into(),
        sort_target: target.into(),
        serializable,
        keys_only: flags.bool("keys-only"),
        count_only: flags.bool("count-only"),
        min_create_revision: bound("min-create-rev"),
        max_create_revision: bound("max-create-rev"),
        min_mod_revision: bound("min-mod-rev"),
        max_mod_revision: bound("max-mod-rev"),
    })
}

pub(super) fn check_exclusive(flags: &Flags, one: &str, other: &str) -> Result<(), Exit> {
    let message = format!("`--{one}` and `--{other}` cannot be set at the same time, choose one");
    if flags.bool(one) && flags.bool(other) { Err(Exit::bad_args(message)) } else { Ok(()) }
}

pub(super) fn extent<'a>(flags: &Flags, end: Option<&'a [u8]>) -> Result<Extent<'a>, Exit> {
    let message = "too many arguments, only accept one argument when `--prefix` or `--from-key` is set";
    match (end, flags.bool("prefix"), flags.bool("from-key")) {
        (_, false, false) => Ok(end.map_or(Extent::One, Extent::Until)),
        (Some(_), ..) => Err(Exit::bad_args(message)),
        (None, true, _) => Ok(Extent::Prefix),
        (None, false, true) => Ok(Extent::From),
    }
}

pub(super) fn is_serializable(consistency: &str) -> Result<bool, Exit> {
    match consistency {
        "l" => Ok(false),
        "s" => Ok(true),
        other => {
            Err(Exit::new(Code::BadFeature, format!("unknown consistency flag {}", quote(other.as_bytes()))))
        }
    }
}

fn sort_order(name: &str) -> Result<SortOrder, Exit> {
    match name.to_uppercase().as_str() {
        "" => Ok(SortOrder::None),
        "ASCEND" => Ok(SortOrder::Ascend),
        "DESCEND" => Ok(SortOrder::Descend),
        _ => Err(Exit::new(Code::BadFeature, format!("bad sort order {name}"))),
    }
}

fn sort_target(name: &str) -> Result<SortTarget, Exit> {
    match name.to_uppercase().as_str() {
        "" | "KEY" => Ok(SortTarget::Key),
        "CREATE" => Ok(SortTarget::Create),
        "MODIFY" => Ok(SortTarget::Mod),
        "VALUE" => Ok(SortTarget::Value),
        "VERSION" => Ok(SortTarget::Version),
        _ => Err(Exit::new(Code::BadFeature, format!("bad sort target {name}"))),
    }
}

const DECODE: Flag = switch("decode", "Print Kubernetes' objects as YAML, and other values with escapes");
const SHOW_MANAGED_FIELDS: Flag = switch("show-managed-fields", "With --decode: print managedFields in full");

/// `None` without `--decode`.
pub(super) fn decoding(flags: &Flags) -> Result<Option<ManagedFields>, Exit> {
    match (flags.bool(DECODE.name), flags.bool(SHOW_MANAGED_FIELDS.name)) {
        (false, false) => Ok(None),
        (false, true) => Err(Exit::bad_args("--show-managed-fields needs --decode")),
        (true, false) => Ok(Some(ManagedFields::Folded)),
        (true, true) => Ok(Some(ManagedFields::Shown)),
    }
}

/// Without the keys, the objects are a stream of YAML documents.
fn print_decoded(kvs: &[KeyValue], shown: Shown, managed_fields: ManagedFields) {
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
        write_out(heading + &value);
    }
}
