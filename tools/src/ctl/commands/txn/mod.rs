//! The `txn` command. It reads comparisons, success requests and failure requests:
//!
//! ```text
//! mod("k") > "0"
//!
//! put k "again"
//!
//! put k "first"
//!
//! ```

mod script;

use std::io::IsTerminal;

use api::etcdserverpb as pb;
use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::request_op::Request;
use base::text::{parse_int, quote, unquote};

use super::input::{self, Lines, split_words};
use super::{get, write};
use crate::cli::help::usage;
use crate::cli::{
    Code, Command, Exit, Flag, FlagError, Invocation, Kind, Mode, Path, Program, write_err, write_out,
};
use crate::ctl::client::Retry;
use crate::ctl::print::Output;
use crate::ctl::session::Session;
use script::{Part, Script, invalid};

pub(super) static TXN: Command = Command {
    usage: "txn [options]",
    short: "Txn processes all the requests in one transaction",
    long:
        "Txn reads multiple etcd requests from standard input and applies them as a single atomic transaction.

A transaction consists of three components:
1) a list of conditions,
2) a list of requests to apply if all the conditions are true,
3) a list of requests to apply if any condition is false.

Example interactive stdin usage:

---
{ctl} txn -i
# compares:
mod(\"key1\") > \"0\"

# success requests (get, put, delete):
put key1 \"overwrote-key1\"

# failure requests (get, put, delete):
put key1 \"created-key1\"
put key2 \"some extra key\"
---

Refer to https://github.com/etcd-io/etcd/blob/main/etcdctl/README.md#txn-options.",
    flags: &[Flag::with_short(
        "interactive",
        'i',
        Kind::Bool(false),
        "Input transaction in interactive mode",
    )],
    ..Command::running(run)
};

/// The commands allowed in a request line.
static REQUESTS: Command = Command { subcommands: &[&write::PUT, &get::GET, &write::DEL], ..Command::EMPTY };

fn run(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    invocation.reject_arguments("txn command does not accept argument")?;
    let interactive = invocation.flags.bool("interactive");
    let mode = invocation.mode();
    let session = Session::open(&mut invocation)?;
    let prompt = |text: &str| {
        if interactive {
            write_out(text);
        }
    };
    if !interactive {
        input::prompt_at_terminal(
            mode,
            "the transaction: comparisons, success requests, failure requests; an empty line ends each part",
        );
    }
    let is_interactive = interactive || std::io::stdin().is_terminal();
    let mut script = Script::new(Lines::open(mode)?, mode, is_interactive);
    let request_of = |line: &[u8]| parse_request(line, mode);
    prompt("compares:\n");
    let compare = script.part(Part::Comparisons, parse_compare)?;
    prompt("success requests (get, put, del):\n");
    let success = script.part(Part::Requests, request_of)?;
    prompt("failure requests (get, put, del):\n");
    let failure = script.part(Part::Requests, request_of)?;
    let request = pb::TxnRequest { compare, success, failure };
    let reads = |op: &pb::RequestOp| matches!(op.request, Some(Request::RequestRange(_)));
    let only_reads = request.success.iter().chain(&request.failure).all(reads);
    let retry = if only_reads { Retry::Yes } else { Retry::No };
    session.client.check_size(&request)?;
    let response = session.run(session.client.unary(retry, None, KvClient::txn, &request))?;
    session.print(&Output::Txn(response))
}

/// Parses a script without executing it. Skips lines with flags (may print the usage) and deletions (may sleep).
#[cfg(feature = "testing")]
pub(super) fn read(text: &[u8]) {
    for mode in [Mode::Native, Mode::Etcd] {
        let lines = Lines::of(std::io::Cursor::new(text.to_vec()), mode);
        let mut script = Script::new(lines, mode, false);
        let deletes = |line: &[u8]| {
            split_words(line).is_some_and(|words| words.first().is_some_and(|word| word == b"del"))
        };
        let request = |line: &[u8]| match mode == Mode::Native && !line.contains(&b'-') && !deletes(line) {
            true => parse_request(line, mode).map(drop),
            false => Ok(()),
        };
        let parts = script.part(Part::Comparisons, parse_compare).map(drop);
        let _ = parts.and_then(|()| script.part(Part::Requests, request));
        let _ = script.part(Part::Requests, request);
    }
}

/// Parses a `put`, `get` or `del` with the syntax of the command line.
fn parse_request(line: &[u8], mode: Mode) -> Result<pb::RequestOp, Exit> {
    let shown = String::from_utf8_lossy(line);
    let words = split_words(line).ok_or_else(|| invalid("invalid syntax"))?;
    if words.len() < 2 {
        return Err(invalid(format!("invalid txn compare request: {shown}")));
    }
    let (path, rest) = Path::find(Program { name: "", mode }, &REQUESTS, &words);
    let invalid_request = || invalid(format!("invalid txn request: {shown}"));
    if path.commands.len() == 1 {
        return Err(invalid_request());
    }
    let mut flags = path.flags();
    let args = match flags.parse(&rest) {
        Ok(args) => args,
        Err(FlagError::Help) => return Err(invalid_request()),
        Err(FlagError::Bad(_)) => {
            write_err(&(usage(&path) + "\n"));
            return Err(invalid_request());
        }
    };
    let request = match path.command().name() {
        // Stdin is the script itself. etcdctl still reads the value from it and gets the unbuffered rest.
        "put" => Request::RequestPut(write::put_request(&flags, &args, mode, || match mode {
            Mode::Native => None,
            Mode::Etcd => input::rest().ok(),
        })?),
        "get" => Request::RequestRange(get::request(&flags, &args, mode)?),
        _ => Request::RequestDeleteRange(write::del_request(&flags, &args)?),
    };
    Ok(pb::RequestOp { request: Some(request) })
}

/// Parses `target("key") operator "value"`.
fn parse_compare(line: &[u8]) -> Result<pb::Compare, Exit> {
    let shown = String::from_utf8_lossy(line);
    let malformed = |more: String| invalid(format!("malformed comparison: {shown}{more}"));
    let open = line.iter().position(|&b| b == b'(').ok_or_else(|| malformed(String::new()))?;
    let target = String::from_utf8_lossy(&line[..open]).into_owned();
    let (key, operator, value, complete) = scan_compare(&line[open + 1..]);
    if !complete {
        let got = format!("; got {target}({}) {operator} {}", quote(&key), quote(&value));
        return Err(malformed(got));
    }
    let number =
        |base| parse_int(&value, base).map_err(|_| invalid(format!("invalid txn compare request: {shown}")));
    let (target, operand) = match target.as_str() {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number(10)?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number(10)?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number(10)?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.into())),
        // etcdctl 3.7.1 crashes here. Its successor expects the lease id in hex, as all other commands do.
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(number(16)?)),
        _ => return Err(malformed(format!(" (unknown target {target})"))),
    };
    let result = match operator.as_str() {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        // etcdctl panics here, which gives this exit code.
        _ => return Err(Exit::new(Code::BadConnection, format!("unknown operator in comparison: {shown}"))),
    };
    Ok(pb::Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        target_union: Some(operand),
        range_end: bytes::Bytes::new(),
    })
}

/// Returns as much of key, operator and value as it can parse, and whether all three are present.
fn scan_compare(text: &[u8]) -> (Vec<u8>, String, Vec<u8>, bool) {
    let Some((key, rest)) = unquote(text.trim_ascii_start()) else {
        return (Vec::new(), String::new(), Vec::new(), false);
    };
    let Some(rest) = rest.strip_prefix(b")").filter(|rest| rest.first().is_none_or(u8::is_ascii_whitespace))
    else {
        return (key, String::new(), Vec::new(), false);
    };
    let rest = rest.trim_ascii_start();
    let (operator, rest) = rest.split_at(rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len()));
    let operator = String::from_utf8_lossy(operator).into_owned();
    match unquote(rest.trim_ascii_start()) {
        Some((value, _)) if !operator.is_empty() => (key, operator, value, true),
        _ => (key, operator, Vec::new(), false),
    }
}

#[cfg(test)]
mod script_tests {
    use std::io::Cursor;

    use super::*;

    /// The entries of the three parts.
    fn read(text: &str, mode: Mode, is_interactive: bool) -> Result<[Vec<String>; 3], Exit> {
        let lines = Lines::of(Cursor::new(text.as_bytes().to_vec()), mode);
        let mut script = Script::new(lines, mode, is_interactive);
        let keep = |entry: &[u8]| Ok(String::from_utf8_lossy(entry).into_owned());
        Ok([
            script.part(Part::Comparisons, keep)?,
            script.part(Part::Requests, keep)?,
            script.part(Part::Requests, keep)?,
        ])
    }

    #[test]
    fn a_file_may_omit_trailing_empty_parts() {
        let expected = Ok([vec!["c".to_owned()], vec!["put k v".to_owned()], Vec::new()]);
        for text in [
            "c\n\nput k v\n\n\n",
            "c\n\nput k v\n\n",
            "c\n\nput k v\n",
            "c\n\nput k v",
            "c\r\n\r\nput k v\r\n",
        ] {
            assert_eq!(read(text, Mode::Native, false), expected, "{text:?}");
        }
        for text in ["", "c", "c\n"] {
            assert!(
                read(text, Mode::Native, false).unwrap_err().text.contains("requests are missing"),
                "{text:?}"
            );
        }
    }

    #[test]
    fn interactive_input_must_end_every_part() {
        for (mode, is_interactive) in [(Mode::Native, true), (Mode::Etcd, false)] {
            assert_eq!(read("c\n\nput k v\n\n", mode, is_interactive), Err(invalid("EOF")));
            assert!(read("c\n\nput k v\n\n\n", mode, is_interactive).is_ok());
        }
    }

    #[test]
    fn quoted_values_may_span_lines() {
        let text = "val(\"k\") = \"a\r\n\r\nb\"\nval(\"k\") != `x\n y`\n\nput k \"1\n2\" \nput j 'it\n\n\"s'\nput it's \"x\"y\n\n";
        let [comparisons, requests, _] = read(text, Mode::Native, false).unwrap();
        assert_eq!(comparisons, ["val(\"k\") = \"a\\n\\nb\"", "val(\"k\") != `x\n y`"]);
        assert_eq!(requests, ["put k \"1\\n2\"", "put j 'it\n\n\"s'", "put it's \"x\"y"]);
        for (text, says) in [
            ("\nput k \"open\n\nput j v\n", "line 2: a quote is opened and never closed"),
            ("\nput k \"a\\\nb\"\n", "line 2: a backslash can't end a line in quotes"),
        ] {
            assert_eq!(read(text, Mode::Native, false), Err(invalid(says)), "{text:?}");
        }
    }

    #[test]
    fn etcd_mode_treats_each_line_as_an_entry() {
        let [_, requests, _] = read("\nput k \"1\n2\"\n\n\n", Mode::Etcd, false).unwrap();
        assert_eq!(requests, ["put k \"1", "2\""]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compare(line: &str) -> Result<pb::Compare, Exit> {
        parse_compare(line.as_bytes())
    }

    #[test]
    fn comparisons() {
        for (line, target, result, operand) in [
            (r#"mod("k") > "0""#, CompareTarget::Mod, CompareResult::Greater, TargetUnion::ModRevision(0)),
            (r#"m("k") < "7" junk"#, CompareTarget::Mod, CompareResult::Less, TargetUnion::ModRevision(7)),
            (
                r#"c("k")   =  "-1""#,
                CompareTarget::Create,
                CompareResult::Equal,
                TargetUnion::CreateRevision(-1),
            ),
            (
                r#"create("k") != "1""#,
                CompareTarget::Create,
                CompareResult::NotEqual,
                TargetUnion::CreateRevision(1),
            ),
            (r#"ver("k") = "2""#, CompareTarget::Version, CompareResult::Equal, TargetUnion::Version(2)),
            (r#"version(`k`) = `2`"#, CompareTarget::Version, CompareResult::Equal, TargetUnion::Version(2)),
            (r#"lease("k") = "1f""#, CompareTarget::Lease, CompareResult::Equal, TargetUnion::Lease(31)),
            (
                r#"val("k") = "a\"\n""#,
                CompareTarget::Value,
                CompareResult::Equal,
                TargetUnion::Value(bytes::Bytes::from_static(b"a\"\n")),
            ),
        ] {
            let parsed = compare(line).unwrap();
            assert_eq!((parsed.target(), parsed.result()), (target, result), "{line}");
            assert_eq!((&parsed.key[..], parsed.target_union), (&b"k"[..], Some(operand)), "{line}");
        }
    }

    #[test]
    fn malformed_comparisons() {
        for (line, expected) in [
            ("mod", "malformed comparison: mod"),
            ("mod(k) > 1", r#"malformed comparison: mod(k) > 1; got mod("")  """#),
            (r#"mod("k") > 1"#, r#"malformed comparison: mod("k") > 1; got mod("k") > """#),
            (r#"mod("k")>"1""#, r#"malformed comparison: mod("k")>"1"; got mod("k")  """#),
            (r#"mod("k") >"1""#, r#"malformed comparison: mod("k") >"1"; got mod("k") >"1" """#),
            (r#"mod("k" > "1""#, r#"malformed comparison: mod("k" > "1"; got mod("k")  """#),
            (r#"size("k") = "1""#, r#"malformed comparison: size("k") = "1" (unknown target size)"#),
            (r#"mod("k") = "x""#, r#"invalid txn compare request: mod("k") = "x""#),
        ] {
            assert_eq!(compare(line).unwrap_err(), invalid(expected), "{line}");
        }
        assert_eq!(compare(r#"mod("k") >= "1""#).unwrap_err().code, Code::BadConnection);
    }

    #[test]
    fn requests() {
        let parse = |line: &str| parse_request(line.as_bytes(), Mode::Native);
        let op = parse(r#"put --prev-kv "a b" 'c d'"#).unwrap();
        let put = pb::PutRequest {
            key: bytes::Bytes::from_static(b"a b"),
            value: bytes::Bytes::from_static(b"c d"),
            prev_kv: true,
            ..Default::default()
        };
        assert_eq!(op.request, Some(Request::RequestPut(put)));
        assert!(
            matches!(parse("g a --prefix").unwrap().request, Some(Request::RequestRange(r)) if r.range_end == "b")
        );
        assert!(matches!(parse("del a b --range").unwrap().request, Some(Request::RequestDeleteRange(_))));
        for (line, expected) in [
            ("put", "invalid txn compare request: put"),
            ("foo a b", "invalid txn request: foo a b"),
            ("get a -w json", "invalid txn request: get a -w json"),
            ("get --help a", "invalid txn request: get --help a"),
            (r#"get "\q""#, "invalid syntax"),
        ] {
            assert_eq!(parse(line).unwrap_err(), invalid(expected), "{line}");
        }
    }
}
