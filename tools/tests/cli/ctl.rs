//! `gravenctl` without a cluster: help, invalid command lines, environment variables and unreachable endpoints.

use std::io::Write;
use std::process::{Command, Output, Stdio};

use harness::test_support::{TestCommand, wait_until};

use crate::reserve_port;

fn run(line: &str, variables: &[(&str, &str)], stdin: &str) -> Output {
    let mut command = Command::for_test(env!("CARGO_BIN_EXE_gravenctl"));
    command.env_reset().envs(variables.iter().copied()).args(line.split_whitespace());
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // The process may have exited before reading stdin.
    let _ = child.stdin.take().unwrap().write_all(stdin.as_bytes());
    child.wait_with_output().unwrap()
}

/// Returns stdout, stderr without log lines, and the exit code.
fn texts(output: &Output) -> (String, String, i32) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let stderr = text(&output.stderr);
    let stderr =
        stderr.lines().filter(|line| !line.starts_with("{\"level\":")).collect::<Vec<_>>().join("\n");
    (text(&output.stdout), stderr, output.status.code().unwrap_or(-1))
}

#[test]
fn rejects_invalid_arguments() {
    for (line, stderr, code) in [
        (
            "nosuch",
            "Error: unknown command \"nosuch\" for \"gravenctl\"\nRun 'gravenctl --help' for usage.",
            1,
        ),
        (
            "gett",
            "Error: unknown command \"gett\" for \"gravenctl\"\n\nDid you mean this?\n\tget\n\nRun 'gravenctl --help' for usage.",
            1,
        ),
        ("snapshot save", "Error: snapshot save expects one argument <filename>", 128),
        ("member add x", "Error: member peer urls not provided", 128),
        ("get", "Error: get command needs one argument as key and an optional argument as range_end", 128),
        (
            "get --prefix --from-key a",
            "Error: `--prefix` and `--from-key` cannot be set at the same time, choose one",
            128,
        ),
        ("get a --order UP", "Error: bad sort order UP", 4),
        ("get a --sort-by SIZE", "Error: bad sort target SIZE", 4),
        ("get a --consistency x", "Error: unknown consistency flag \"x\"", 4),
        ("get a --min-mod-rev 5 --max-mod-rev 4", "Error: getMinModRev(=5) > getMaxModRev(=4)", 4),
        ("get a -w yaml", "Error: unsupported output format", 4),
        ("get a --endpoints=", "Error: etcdclient: no available endpoints", 2),
        ("get a --cert=", "Error: empty string is passed to --cert option", 128),
        ("put", "Error: put command needs 1 argument and input from stdin or 2 arguments", 128),
        ("put a", "Error: put command needs 1 argument and input from stdin or 2 arguments", 128),
        (
            "put a v --lease zz",
            "Error: bad lease ID (strconv.ParseInt: parsing \"zz\": invalid syntax), expecting ID in Hex",
            128,
        ),
        ("del", "Error: del command needs one argument as key and an optional argument as range_end", 128),
        ("compaction x", "Error: strconv.ParseInt: parsing \"x\": invalid syntax", 1),
        ("compaction", "Error: compaction command needs 1 argument", 128),
        ("lease grant x", "Error: bad TTL (strconv.ParseInt: parsing \"x\": invalid syntax)", 128),
        ("lease revoke", "Error: lease revoke command needs 1 argument", 128),
        ("watch", "Error: bad number of arguments", 128),
        ("watch a b --prefix", "Error: `range_end` and `--prefix` are mutually exclusive", 128),
        ("txn x", "Error: txn command does not accept argument", 128),
        ("auth enable x", "Error: auth enable command does not accept any arguments", 128),
        ("user add", "Error: user add command requires user name as its argument", 128),
        ("user add :x", "Error: empty user name is not allowed", 128),
        ("user add u:", "Error: empty password", 128),
        ("user add u --interactive=false", "Error: empty password", 128),
        (
            "user grant-role u",
            "Error: user grant command requires user name and role name as its argument",
            128,
        ),
        ("role grant-permission r all k", "Error: invalid permission type: all", 128),
        ("lock", "Error: lock takes a lock name argument and an optional command to execute", 128),
        ("elect e", "Error: no proposal argument but -l not set", 128),
        ("make-mirror a b", "Error: make-mirror takes one destination argument", 128),
        ("txn", "Error: EOF: requests are missing: they come after the comparisons and an empty line", 3),
    ] {
        assert_eq!(texts(&run(line, &[], "")), (String::new(), stderr.to_owned(), code), "{line}");
    }
}

#[test]
fn bad_flags_show_the_usage_of_their_command() {
    for (line, first) in [
        ("get --nosuch", "Error: unknown flag: --nosuch"),
        ("get -z", "Error: unknown shorthand flag: 'z' in -z"),
        (
            "get a --limit x",
            "Error: invalid argument \"x\" for \"--limit\" flag: strconv.ParseInt: parsing \"x\": invalid syntax",
        ),
        ("get a -w", "Error: flag needs an argument: 'w' in -w"),
    ] {
        let (stdout, stderr, code) = texts(&run(line, &[], ""));
        let mut lines = stderr.lines();
        assert_eq!((lines.next(), lines.next()), (Some(first), Some("Usage:")), "{line}");
        assert_eq!(lines.next(), Some("  gravenctl get [options] <key> [range_end] [flags]"));
        assert!(stderr.contains("      --limit int             Maximum number of results\n"), "{stderr}");
        assert_eq!((stdout.as_str(), code), ("", 1));
    }
}

#[test]
fn help_goes_to_stdout() {
    for (line, begins) in [
        (
            "",
            "A simple command line client for etcd3.\n\nUsage:\n  gravenctl [command]\n\nKey-value commands\n  changes  ",
        ),
        ("--help", "A simple command line client for etcd3.\n"),
        ("help", "A simple command line client for etcd3.\n"),
        (
            "lease",
            "Lease related commands\n\nUsage:\n  gravenctl lease [command]\n\nAvailable Commands:\n  grant       Creates leases\n",
        ),
        (
            "help lease grant",
            "Creates leases\n\nUsage:\n  gravenctl lease grant <ttl> [flags]\n\nFlags:\n  -h, --help   help for grant\n",
        ),
        ("g -h", "Gets the key or a range of keys\n"),
        ("options", "The following options can be passed to any command:\n\n      --auth-jwt-token string "),
        ("version", "etcdctl version: 3.7.1\nAPI version: 3.7\ngravenctl version: "),
        ("--version", "etcdctl version: 3.7.1\nAPI version: 3.7\ngravenctl version: "),
    ] {
        let (stdout, stderr, code) = texts(&run(line, &[], ""));
        assert!(stdout.starts_with(begins), "{line}: {stdout}");
        assert_eq!((stderr.as_str(), code), ("", 0), "{line}");
    }
    let (stdout, _, _) = texts(&run("get --help", &[], ""));
    assert_eq!(stdout.matches("its bytes and nothing else").count(), 1, "{stdout}");
}

#[test]
fn generates_completions_for_four_shells() {
    for (shell, has) in [
        ("bash", "complete -F _gravenctl"),
        ("zsh", "#compdef gravenctl"),
        ("fish", "complete -c gravenctl"),
        ("powershell", "Register-ArgumentCompleter"),
    ] {
        let (stdout, _, code) = texts(&run(&format!("completion {shell}"), &[], ""));
        assert!(code == 0 && stdout.contains(has) && stdout.contains("make-mirror"), "{shell}: {stdout}");
    }
    let (_, stderr, code) = texts(&run("completion tcsh", &[], ""));
    let expected = "Error: invalid argument \"tcsh\" for \"gravenctl completion\"\nUsage:\n  \
                    gravenctl completion [bash|zsh|fish|powershell]\n";
    assert!(code == 1 && stderr.starts_with(expected), "{stderr}");
}

#[test]
fn lines_of_a_txn_are_checked_before_anything_is_sent() {
    for (stdin, stderr) in [
        ("mod\n", "Error: malformed comparison: mod"),
        ("size(\"a\") > \"1\"\n", "Error: malformed comparison: size(\"a\") > \"1\" (unknown target size)"),
        ("\nfoo a b\n", "Error: invalid txn request: foo a b"),
        ("\nput\n", "Error: invalid txn compare request: put"),
        (
            "mod(\"a\") > \"1\"\n",
            "Error: EOF: requests are missing: they come after the comparisons and an empty line",
        ),
        (
            "\nput a hello world\n",
            "Error: put command needs a key and one value: put a value of several words in quotes",
        ),
    ] {
        // As in etcdctl: 128 for invalid arguments, 3 for an invalid input line.
        let code = if stdin.starts_with("\nput a") { 128 } else { 3 };
        assert_eq!(texts(&run("txn", &[], stdin)), (String::new(), stderr.to_owned(), code), "{stdin}");
    }
    let (stdout, _, code) = texts(&run("txn -i", &[], "\n\n"));
    let prompts = "compares:\nsuccess requests (get, put, del):\nfailure requests (get, put, del):\n";
    assert_eq!((stdout.as_str(), code), (prompts, 3));
}

#[test]
fn environment() {
    let (_, stderr, code) = texts(&run("get a", &[("ETCDCTL_WRITE_OUT", "yaml")], ""));
    assert_eq!((stderr.as_str(), code), ("Error: unsupported output format", 4));
    let conflict = run("get a -w json", &[("ETCDCTL_WRITE_OUT", "yaml")], "");
    let stderr = String::from_utf8_lossy(&conflict.stderr).into_owned();
    assert!(stderr.contains("\"level\":\"fatal\"") && stderr.contains("\"ETCDCTL_WRITE_OUT\""), "{stderr}");
    assert_eq!(conflict.status.code(), Some(1));
    let (_, stderr, code) = texts(&run("watch", &[("ETCDCTL_WATCH_RANGE_END", "z")], ""));
    let expected = "Error: ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END=\"z\"";
    assert_eq!((stderr.as_str(), code), (expected, 128));
}

/// etcdctl ignores them: it stores half a value, or reports on an endpoint that the user did not mean.
#[test]
fn rejects_extra_arguments() {
    for line in [
        "put a hello world",
        "get a b c",
        "endpoint health 127.0.0.1:1",
        "endpoint status 127.0.0.1:1",
        "endpoint hashkv 127.0.0.1:1",
        "defrag 127.0.0.1:1",
        "member list x",
        "lease list x",
        "version x",
        "options x",
    ] {
        let (stdout, stderr, code) = texts(&run(line, &[], ""));
        assert_eq!((stdout.as_str(), code), ("", 128), "{line}: {stderr}");
        assert!(stderr.starts_with("Error: ") && stderr.lines().count() == 1, "{line}: {stderr}");
    }
}

#[test]
fn behaves_like_etcdctl_under_that_name() {
    let dir = tempfile::tempdir().unwrap();
    let link = dir.path().join("etcdctl");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_gravenctl"), &link).unwrap();
    let etcdctl = |line: &str| {
        let mut command = Command::for_test(&link);
        let command = command.env_reset().args(line.split(' ')).stdin(Stdio::null());
        texts(&command.output().unwrap())
    };
    let version = "etcdctl version: 3.7.1\nAPI version: 3.7\n";
    assert_eq!(etcdctl("version x"), (version.to_owned(), String::new(), 0));
    assert!(etcdctl("--version").1.starts_with("Error: unknown flag: --version\n"));
    assert_eq!(etcdctl("txn"), (String::new(), "Error: EOF".to_owned(), 3));
    assert!(etcdctl("put --help").0.contains("If <lease> isn't given as a command line argument"));
    assert!(!texts(&run("put --help", &[], "")).0.contains("If <lease> isn't given"));
    assert!(!texts(&run("lease keep-alive --help", &[], "")).0.contains("cobrautl"));
}

/// Starts `gravenctl` with a pseudo-terminal as stdin. Returns the terminal and the process.
fn spawn_at_terminal(line: &str) -> (std::fs::File, std::process::Child) {
    use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    grantpt(&terminal).and_then(|()| unlockpt(&terminal)).unwrap();
    let path = ptsname(&terminal, Vec::new()).unwrap().into_string().unwrap();
    let typed = std::fs::File::options().read(true).write(true).open(path).unwrap();
    let mut command = Command::for_test(env!("CARGO_BIN_EXE_gravenctl"));
    command.env_reset().args(line.split(' ')).stdin(typed).stdout(Stdio::null()).stderr(Stdio::piped());
    (terminal.into(), command.spawn().unwrap())
}

/// A user who forgot the value must see why nothing happens.
#[test]
fn prompts_for_input_at_a_terminal() {
    for (line, message) in
        [("put k", "reading the value"), ("txn", "reading the transaction"), ("watch -i", "reading lines")]
    {
        let (_terminal, mut child) = spawn_at_terminal(line);
        let mut stderr_text = String::new();
        let stderr = child.stderr.take().unwrap();
        std::io::BufRead::read_line(&mut std::io::BufReader::new(stderr), &mut stderr_text).unwrap();
        child.kill().and_then(|()| child.wait()).unwrap();
        assert!(stderr_text.starts_with(message), "{line}: {stderr_text:?}");
    }
}

#[test]
fn hides_passwords_and_restores_the_terminal() {
    use rustix::termios::{LocalModes, tcgetattr};
    for (typed, message, code) in [
        (&["one\n", "other\n"][..], "Error: given passwords are different\n", 128),
        (&["\n"], "Error: empty password\n", 128),
        (&["half\u{3}"], "", 255),
    ] {
        let (mut terminal, mut child) = spawn_at_terminal("user add u");
        let mut stderr = child.stderr.take().unwrap();
        let modes = |terminal: &std::fs::File| tcgetattr(terminal).unwrap().local_modes;
        for line in typed {
            // Both prompts end with a colon.
            while !stderr_text(&mut stderr).ends_with(": ") {}
            wait_until("echo is off", || !modes(&terminal).contains(LocalModes::ECHO));
            terminal.write_all(line.as_bytes()).unwrap();
        }
        let mut rest = String::new();
        std::io::Read::read_to_string(&mut stderr, &mut rest).unwrap();
        assert_eq!(rest.trim_start_matches('\n'), message, "{typed:?}");
        assert_eq!(child.wait().unwrap().code(), Some(code), "{typed:?}");
        assert!(modes(&terminal).contains(LocalModes::ECHO | LocalModes::ISIG), "{typed:?}");
    }
}

/// Waits for output and returns the available bytes.
fn stderr_text(stderr: &mut impl std::io::Read) -> String {
    let mut bytes = [0; 200];
    let length = stderr.read(&mut bytes).unwrap();
    assert_ne!(length, 0, "the process has exited");
    String::from_utf8_lossy(&bytes[..length]).into_owned()
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn times_out_if_no_endpoint_is_reachable() {
        let (_port, address) = reserve_port();
        let cases = [
            ("get a", 1, "Error: context deadline exceeded".to_owned()),
            ("put a b", 1, "Error: context deadline exceeded".to_owned()),
            ("lease grant 5", 1, "Error: failed to grant lease (context deadline exceeded)".to_owned()),
            (
                "endpoint status",
                1,
                format!("Failed to get the status of endpoint {address} (context deadline exceeded)"),
            ),
            (
                "endpoint health",
                1,
                format!(
                    "{address} is unhealthy: failed to commit proposal: context deadline exceeded\nError: unhealthy cluster"
                ),
            ),
        ];
        // In parallel, because each waits for a timeout that leaves time for a connection attempt on a busy machine.
        std::thread::scope(|scope| {
            for (line, code, expected) in cases {
                let line = format!("{line} --endpoints {address} --command-timeout 3s");
                scope.spawn(move || {
                    let output = run(&line, &[], "");
                    assert_eq!(texts(&output), (String::new(), expected, code), "{line}");
                    let log = String::from_utf8_lossy(&output.stderr).into_owned();
                    assert!(
                        log.contains("\"msg\":\"request timed out\"") && log.contains("Connection refused"),
                        "{log}"
                    );
                });
            }
        });
    }
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn snapshot_save_honors_a_long_dial_timeout() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().display();
        let line = format!("snapshot save {dir}/db --endpoints unix://{dir}/nobody --dial-timeout 5100ms");
        let (_, err, code) = texts(&run(&line, &[], ""));
        assert_eq!((err.as_str(), code), ("Error: no connection within 5.1s", 5));
    }
}
