//! A member inside a program serves clients, and leaves the program's process alone.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use api::etcdserverpb::{HashKvRequest, RangeRequest, SnapshotRequest};
use cluster_tests::Client;
use graven::{Server, ServerError};
use harness::test_support;
use harness::test_support::{Port, assert_process_unchanged, memory_dir};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tests::{dir_contents, enable_auth};

use crate::process::loops::{connect_to_all_loops, loop_threads};

/// Raises the request timeout to 35 s, so that no write times out on a busy machine. A single member starts at once.
pub(super) const LONG_ELECTION: &str = "--election-timeout=15000";

pub(super) fn address(server: &Server) -> SocketAddr {
    server.endpoint().trim_start_matches("http://").parse().unwrap()
}

pub(super) fn data_dir(path: &Path) -> String {
    format!("--data-dir={}", path.display())
}

/// An embedded member ignores the environment, so it gets the cores of the tests as a flag.
pub(super) fn with_cores(flags: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<String> {
    let flags = flags.into_iter().map(|flag| flag.as_ref().to_owned());
    flags.chain([format!("--cores={}", test_support::cores())]).collect()
}

/// Runs `body` inside a runtime, which is gone afterward.
pub(super) fn block_on(body: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(body);
}

/// Asserts that `body` leaves its process unchanged.
pub(super) fn in_own_process(test: &str, variables: &[(&str, &str)], body: impl FnOnce()) {
    // The first runtime of a process creates a pair of sockets, which tokio keeps.
    block_on(async {});
    assert_process_unchanged(test, variables, body);
}

/// Changes one byte of each occurrence of `text` in the database.
pub(super) fn corrupt(data_dir: &Path, text: &str) {
    let path = data_dir.join("member/db");
    let (bytes, file) = (fs::read(&path).unwrap(), File::options().write(true).open(&path).unwrap());
    let offsets: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(text.as_bytes())).collect();
    assert!(!offsets.is_empty(), "{text:?} is not in the database");
    offsets.into_iter().for_each(|offset| file.write_all_at(&[0xa5], offset as u64).unwrap());
    file.sync_all().unwrap();
}

#[test]
fn serves_inside_a_runtime_and_ignores_the_environment() {
    let test = "library::embedded::serves_inside_a_runtime_and_ignores_the_environment";
    in_own_process(test, &[("ETCD_NAME", "other"), ("ETCD_MAX_TXN_OPS", "invalid")], || {
        // The program `graven` would raise this limit.
        let limit = getrlimit(Resource::Nofile);
        let lowered = Rlimit { current: Some(500), ..limit };
        setrlimit(Resource::Nofile, lowered).unwrap();
        block_on(async {
            let server = Server::start().unwrap();
            let (address, dir) = (address(&server), server.data_dir().to_owned());
            let members = Client::at(address).members().await.unwrap();
            assert_eq!((&*members[0].name, &*members[0].client_urls[0]), ("default", server.endpoint()));
            assert_eq!(fs::metadata(&dir).unwrap().permissions().mode() & 0o777, 0o700);
            drop(server);
            assert!(!dir.exists());
            assert!(std::net::TcpStream::connect(address).is_err());
        });
        assert_eq!(getrlimit(Resource::Nofile), lowered);
        setrlimit(Resource::Nofile, limit).unwrap();
    });
}

#[test]
fn stop_ends_the_threads_that_requests_have_started() {
    let test = "library::embedded::stop_ends_the_threads_that_requests_have_started";
    in_own_process(test, &[], || {
        block_on(async {
            let server = Server::start_with(with_cores([LONG_ELECTION, "--bcrypt-cost=4"])).unwrap();
            let (client, value) = (Client::at(address(&server)), "v".repeat(1 << 20));
            client.put("a", &value).await.unwrap();
            let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
            client.kv().range(all).await.unwrap();
            client.maintenance().hash_kv(HashKvRequest::default()).await.unwrap();
            let space = tests::raw::call(client.channel(), "/gravenpb.Usage/Space", Default::default(), None);
            space.await.unwrap();
            let _unread = client.maintenance().snapshot(SnapshotRequest {}).await.unwrap();
            enable_auth(&address(&server).to_string()).await.unwrap();
            client.login("root", "root").await.unwrap();
            let names = thread_names();
            for name in ["graven-read", "graven-job", "graven-io"] {
                assert!(names.iter().any(|found| found == name), "{name} is not in {names:?}");
            }
            server.stop().unwrap();
        });
    });
}

fn thread_names() -> Vec<String> {
    let threads = fs::read_dir("/proc/self/task").unwrap().flatten();
    let names = threads.filter_map(|thread| fs::read_to_string(thread.path().join("comm")).ok());
    names.map(|name| name.trim_end().to_owned()).collect()
}

#[test]
fn many_starts_on_one_port_and_directory_leak_nothing() {
    let test = "library::embedded::many_starts_on_one_port_and_directory_leak_nothing";
    in_own_process(test, &[], || {
        let (dir, port) = (memory_dir(), Port::reserve().unwrap());
        let listen = format!("--listen-client-urls=http://{}", port.address());
        for round in 0..harness::test_size::sized(6, 100) {
            let server =
                Server::start_with(with_cores([&data_dir(dir.path()), &listen, LONG_ELECTION])).unwrap();
            block_on(async {
                let revision = Client::at(port.address()).put("key", "value").await.unwrap();
                assert_eq!(revision, round + 2, "every earlier put is there");
            });
            match round % 2 {
                0 => server.stop().unwrap(),
                _ => drop(server),
            }
        }
    });
}

#[test]
fn a_failed_write_stops_the_member_and_not_the_process() {
    let test = "library::embedded::a_failed_write_stops_the_member_and_not_the_process";
    in_own_process(test, &[], || {
        let dir = memory_dir();
        let flags = [&data_dir(dir.path()), LONG_ELECTION];
        block_on(async {
            let server = Server::start_with(with_cores(flags)).unwrap();
            let client = Client::at(address(&server));
            client.put("key", "acknowledged").await.unwrap();
            let limit = getrlimit(Resource::Fsize);
            setrlimit(Resource::Fsize, Rlimit { current: Some(0), ..limit }).unwrap();
            let put = client.put("key", "not durable").await;
            let error = server.wait();
            setrlimit(Resource::Fsize, limit).unwrap();

            assert!(put.is_err());
            let ServerError::Storage(reason) = &error else { panic!("{error}") };
            assert!(
                reason.contains(dir.path().to_str().unwrap()) && reason.contains("too large"),
                "{reason}"
            );
            assert!(client.put("key", "later").await.is_err() && client.get_local("key").await.is_err());
            assert_eq!((server.check(), server.stop()), (Err(error.clone()), Err(error)));
        });
        let server = Server::start_with(with_cores(flags)).unwrap();
        block_on(async {
            assert_eq!(Client::at(address(&server)).get("key").await.unwrap().unwrap(), "acknowledged");
        });
    });
}

#[test]
fn corruption_that_a_read_finds_stops_the_member_and_not_the_process() {
    let test = "library::embedded::corruption_that_a_read_finds_stops_the_member_and_not_the_process";
    in_own_process(test, &[], || {
        let (dir, value) = (memory_dir(), "the value ".repeat(2000));
        // Scrubbing or compression could read the value first.
        let flags = [&data_dir(dir.path()), "--scrub-interval=0", "--compression=false", LONG_ELECTION];
        let server = Server::start_with(with_cores(flags)).unwrap();
        block_on(async {
            let client = Client::at(address(&server));
            client.put("key", &value).await.unwrap();
            // A start reads the newest records.
            for _ in 0..4 {
                client.put("newer", &"n".repeat(256 << 10)).await.unwrap();
            }
        });
        server.stop().unwrap();
        corrupt(dir.path(), "the value ");

        let server = Server::start_with(with_cores(flags)).unwrap();
        block_on(async {
            let client = Client::at(address(&server));
            assert!(client.get("key").await.is_err());
            assert!(client.put("other", "value").await.is_err());
        });
        let error = server.stop().unwrap_err();
        assert!(matches!(&error, ServerError::Storage(reason) if reason.contains("member/db")), "{error}");
    });
}

#[test]
fn the_members_of_one_process_have_their_own_core_counts() {
    let test = "library::embedded::the_members_of_one_process_have_their_own_core_counts";
    in_own_process(test, &[], || {
        let servers = ["--cores=1", "--cores=5"].map(|flag| Server::start_with([flag]).unwrap());
        let _connections = servers.each_ref().map(|server| connect_to_all_loops(address(server)));
        assert_eq!(loop_threads(std::process::id()), 1 + 5);
    });
}

#[test]
fn a_start_that_fails_returns_the_reason() {
    in_own_process("library::embedded::a_start_that_fails_returns_the_reason", &[], || {
        for (flag, text) in [
            ("--no-such-flag", "flag provided but not defined: -no-such-flag"),
            ("--max-txn-ops=0", "--max-txn-ops must be >0"),
            ("--cores=0", "--cores must be >0"),
            ("--help", "do not start a member"),
            ("--version", "do not start a member"),
            ("--log-outputs=stderr", "--log-outputs cannot be used inside a program"),
        ] {
            let error = Server::start_with([flag]).unwrap_err();
            assert!(matches!(&error, ServerError::Flags(reason) if reason.contains(text)), "{error}");
        }
        let (running, taken) = (Server::start().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
        let foreign = memory_dir();
        fs::create_dir_all(foreign.path().join("member/snap")).unwrap();
        fs::write(foreign.path().join("member/snap/db"), "etcd's").unwrap();
        let before = dir_contents(foreign.path());
        for (flag, text) in [
            (format!("--listen-peer-urls=http://{}", taken.local_addr().unwrap()), "address already in use"),
            (data_dir(running.data_dir()), "is in use"),
            (data_dir(foreign.path()), "etcd"),
        ] {
            let error = Server::start_with([flag]).unwrap_err();
            assert!(matches!(&error, ServerError::Start(reason) if reason.contains(text)), "{error}");
        }
        assert!(dir_contents(foreign.path()) == before);
        running.stop().unwrap();
    });
}

#[test]
fn stop_cancels_a_start_that_waits_for_other_members() {
    in_own_process("library::embedded::stop_cancels_a_start_that_waits_for_other_members", &[], || {
        let ports = [(); 2].map(|()| Port::reserve().unwrap());
        let [own, absent] = ports.each_ref().map(|port| format!("http://{}", port.address()));
        let both = format!("--initial-cluster=absent={absent},default={own}");
        let service = format!("--discovery-endpoints={absent}");
        for flags in [vec![&*both], vec![&both, "--auto-join"], vec![&service, "--discovery-token=t"]] {
            let server =
                Server::spawn([&[&*format!("--listen-peer-urls={own}")], &flags[..]].concat()).unwrap();
            assert_eq!(server.wait_until_ready(Duration::from_millis(100)), Err(ServerError::NotReady));
            assert_eq!((server.check(), server.stop()), (Err(ServerError::NotReady), Ok(())), "{flags:?}");
        }
    });
}

/// Prints how long a start in a new directory below `TMPDIR` takes, until the first put is acknowledged.
#[test]
#[ignore = "a measurement"]
fn measure_the_start() {
    let (probe, segments) = ("--wal-sync-method=auto", "--wal-segment-bytes=67108864");
    let mut rows =
        [vec![], vec![probe], vec![segments], vec![probe, segments]].map(|flags| (flags, Vec::new()));
    for _ in 0..21 {
        for (flags, times) in &mut rows {
            let started = Instant::now();
            let server = Server::start_with(with_cores(&*flags)).unwrap();
            let ready = started.elapsed();
            block_on(async { _ = Client::at(address(&server)).put("key", "value").await.unwrap() });
            let written = started.elapsed();
            server.stop().unwrap();
            times.push([ready, written, started.elapsed() - written]);
        }
    }
    for (flags, times) in &mut rows {
        for (column, name) in ["start", "start and put", "stop"].into_iter().enumerate() {
            times.sort_by_key(|time| time[column]);
            let (median, max) = (times[times.len() / 2][column], times[times.len() - 1][column]);
            println!("{name:<14} median {median:>9.1?}, maximum {max:>9.1?}  {}", flags.join(" "));
        }
    }
}

#[test]
fn a_start_removes_the_directory_of_a_server_that_was_never_dropped() {
    if test_support::child_argument().is_some() {
        static SERVER: std::sync::OnceLock<Server> = std::sync::OnceLock::new();
        SERVER.get_or_init(|| Server::start().unwrap());
        return;
    }
    let (parent, test) =
        (memory_dir(), "library::embedded::a_start_removes_the_directory_of_a_server_that_was_never_dropped");
    let left_by_run = || {
        let child =
            test_support::Process::spawn(test_support::child_command(test, "").env("TMPDIR", parent.path()))
                .unwrap();
        assert!(child.wait().unwrap().success(), "{}", child.log());
        fs::read_dir(&parent).unwrap().map(|entry| entry.unwrap().path()).collect::<Vec<_>>()
    };
    let (first, second) = (left_by_run(), left_by_run());
    assert!(first.len() == 1 && second.len() == 1 && first != second, "{first:?} {second:?}");
}
