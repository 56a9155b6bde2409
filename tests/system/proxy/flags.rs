//! Bad command lines.

use std::net::TcpListener;
use std::process::Command;

use harness::test_support::{Port, Process, TestCommand, memory_dir, server_binary};

#[test]
fn a_bad_flag_is_named_and_nothing_starts() {
    let (free, dead, taken) =
        (Port::reserve().unwrap(), Port::reserve().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let (free, taken, dir) = (free.address(), taken.local_addr().unwrap(), memory_dir());
    let of_both = [
        ("--nope", "unknown flag: --nope"),
        ("extra", "unexpected argument \"extra\""),
        ("--listen-addr=nowhere", "--listen-addr: listen tcp nowhere"),
        (&*format!("--listen-addr={taken}"), "address already in use"),
        ("--endpoints=localhost", "--endpoints: \"localhost\": it has no port"),
        (&*format!("--endpoints={free}"), "must not resolve to --listen-addr"),
        ("--discovery-srv=a.example --discovery-srv-resolver=h", "--discovery-srv-resolver: must be IP"),
    ];
    let of_gateway = [
        ("--retry-delay=5", "for \"--retry-delay\" flag: time: missing unit"),
        ("--retry-delay=-1s", "--retry-delay: must not be negative"),
        ("--endpoints=unix://socket", "--endpoints: \"unix://socket\" is not HOST:PORT"),
    ];
    let of_grpc = [
        ("--experimental-serializable-ordering", "--experimental-serializable-ordering: is not supported"),
        ("--experimental-leasing-prefix=p", "--experimental-leasing-prefix: is not supported"),
        ("--experimental-enable-grpc-logging", "--experimental-enable-grpc-logging: is not supported"),
        ("--resolver-prefix=p", "--resolver-ttl: must be at least 1"),
        ("--resolver-ttl=5", "--resolver-prefix: must be given"),
        (
            "--resolver-prefix=p --resolver-ttl=5 --advertise-client-url=",
            "--advertise-client-url: must be given",
        ),
        ("--max-send-bytes=-1", "--max-send-bytes: must be between"),
        ("--max-concurrent-streams=0", "--max-concurrent-streams: must be between"),
        ("--metrics-addr=https://127.0.0.1:0", "--metrics-addr: https needs"),
        ("--cacert=missing", "--cacert: missing"),
        ("--cert=missing", "--cert: missing: KeyFile and CertFile must both be present"),
        ("--cert-file=missing", "--cert-file: needs --key-file"),
        ("--cert-file=missing --key-file=missing", "--cert-file, --key-file: "),
        ("--trusted-ca-file=missing", "--trusted-ca-file: needs --cert-file"),
        ("--auto-tls --client-crl-file=list", "--client-crl-file: has no effect"),
        ("--auto-tls --trusted-ca-file=missing", "--trusted-ca-file: "),
        ("--auto-tls --self-signed-cert-validity=0", "--self-signed-cert-validity: must be greater"),
        ("--tls-min-version=TLS1.1", "--tls-min-version: unexpected TLS version"),
        ("--tls-min-version=TLS1.3 --tls-max-version=TLS1.2", "--tls-min-version: is greater"),
        ("--listen-cipher-suites=x", "--listen-cipher-suites: unexpected TLS cipher suite"),
    ];
    for (kind, own) in [("gateway", &of_gateway[..]), ("grpc-proxy", &of_grpc[..])] {
        for (flags, expected) in of_both.iter().chain(own) {
            let mut command = Command::for_test(server_binary());
            command.args([
                kind,
                "start",
                &format!("--listen-addr={free}"),
                &format!("--endpoints={}", dead.address()),
            ]);
            let process = Process::spawn(command.args(flags.split(' ')).current_dir(&dir)).unwrap();
            let (code, log) = (process.wait().unwrap().code(), process.log());
            assert!(code == Some(1) && log.contains(expected), "{kind} {flags}: {code:?}\n{log}");
        }
    }
}
