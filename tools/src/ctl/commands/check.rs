//! The `check` commands: etcd's two workloads and their thresholds, run by graven-bench's load generator.

use std::cell::RefCell;

use bench::{CheckError, CheckRequest, EtcdCheck, Login};
use net::discovery::Target;

use crate::cli::{Arguments, Code, Command, Exit, Flag, Flags, Invocation, Kind, Mode, switch};
use crate::ctl::renewal::Renewal;
use crate::ctl::session::Session;
use crate::ctl::settings::parse_endpoint;

pub(super) static CHECK: Command = Command {
    usage: "check <subcommand>",
    short: "commands for checking properties of the etcd cluster. Use `{ctl} check --help` to see subcommands",
    long: "commands for checking properties of the etcd cluster",
    subcommands: &[&PERF, &DATASCALE],
    ..Command::EMPTY
};

const AUTO_COMPACT: Flag =
    switch("auto-compact", "Compact storage with last revision after test is finished.");
const AUTO_DEFRAG: Flag = switch("auto-defrag", "Defragment storage after test is finished.");
const ALLOW_OTHER_KEYS: Flag =
    switch("allow-other-keys", "Compact or defragment even if the store has other keys.");

static PERF: Command = Command {
    usage: "perf [options]",
    short: "Check the performance of the etcd cluster",
    flags: &[
        Flag::new(
            "load",
            Kind::Text("s"),
            "The performance check's workload model. Accepted workloads: s(small), m(medium), l(large), xl(xLarge). \
             Different workload models use different configurations in terms of number of clients and expected throughput.",
        ),
        Flag::new(
            "prefix",
            Kind::Text("/etcdctl-check-perf/"),
            "The prefix for writing the performance check's keys.",
        ),
        AUTO_COMPACT,
        AUTO_DEFRAG,
        ALLOW_OTHER_KEYS,
    ],
    native_flags: &[ALLOW_OTHER_KEYS.name],
    arguments: Arguments::Rejected,
    ..Command::running(|invocation| run(EtcdCheck::Perf, invocation))
};

static DATASCALE: Command = Command {
    usage: "datascale [options]",
    short: "Check the memory usage of holding data for different workloads on a given server endpoint.",
    long: "If no endpoint is provided, localhost will be used. If multiple endpoints are provided, first endpoint will be used.",
    flags: &[
        Flag::new(
            "load",
            Kind::Text("s"),
            "The datascale check's workload model. Accepted workloads: s(small), m(medium), l(large), xl(xLarge)",
        ),
        Flag::new(
            "prefix",
            Kind::Text("/etcdctl-check-datascale/"),
            "The prefix for writing the datascale check's keys.",
        ),
        AUTO_COMPACT,
        AUTO_DEFRAG,
        ALLOW_OTHER_KEYS,
    ],
    native_flags: &[ALLOW_OTHER_KEYS.name],
    arguments: Arguments::Rejected,
    ..Command::running(|invocation| run(EtcdCheck::Datascale, invocation))
};

fn run(check: EtcdCheck, mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let load = invocation.flags.text("load");
    if !EtcdCheck::is_valid_load(load) {
        return Err(Exit::new(Code::BadFeature, format!("unknown load option {load}")));
    }
    let session = Session::open(&mut invocation)?;
    let request = request(&session, &invocation.flags)?;
    let (program, prefix) = (invocation.path.program.name, &request.prefix);
    let login = SessionLogin { session: &session, renewal: RefCell::default() };
    check.run(&request, &login).map_err(|error| match error {
        CheckError::HasKeys => {
            let quote = if check == EtcdCheck::Perf { "'" } else { "" };
            let advice = format!("Delete with {quote}{program} del --prefix {prefix}{quote} first");
            Exit::new(Code::InvalidInput, format!("prefix {prefix:?} has keys. {advice}"))
        }
        CheckError::NotPassed => Exit::silent(Code::Error),
        CheckError::Interrupted => Exit::new(Code::Interrupted, error),
        CheckError::Other(why) => Exit::error(why),
    })
}

struct SessionLogin<'a> {
    session: &'a Session,
    renewal: RefCell<Renewal>,
}

impl Login for SessionLogin<'_> {
    fn may_cure(&self, error: &str) -> bool {
        self.renewal.borrow().may_cure(&self.session.client, error)
    }

    fn renew(&self) -> Result<Option<String>, String> {
        let (session, mut renewal) = (self.session, self.renewal.borrow_mut());
        session
            .run(renewal.log_in(&session.client, session.deadline()))
            .map_err(|error| error.to_string())?;
        Ok(session.client.token())
    }

    fn accepted(&self) {
        self.renewal.take();
    }
}

/// Has the session's endpoints and credentials. All endpoints use the TLS settings of the first.
fn request(session: &Session, flags: &Flags) -> Result<CheckRequest, Exit> {
    let client = &session.client;
    let addresses =
        client.endpoints().iter().map(|one| parse_endpoint(one)).collect::<Result<Vec<_>, _>>()?;
    let mut endpoints = Vec::new();
    for address in &addresses {
        let Target::Host(authority) = &address.place else {
            return Err(Exit::bad_args(
                "a check needs endpoints with hosts and ports, and was given a unix socket",
            ));
        };
        let port = authority.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        endpoints.push((address.server_name().to_owned(), port.expect("an address has a port")));
    }
    Ok(CheckRequest {
        endpoints,
        tls: client.dialer.tls(&addresses[0], &addresses[0]).map_err(Exit::bad_args)?,
        server_name: client.dialer.server_name.clone(),
        token: client.token(),
        load: flags.text("load").to_owned(),
        prefix: flags.text("prefix").to_owned(),
        auto_compact: flags.bool("auto-compact"),
        auto_defrag: flags.bool("auto-defrag"),
        allow_other_keys: flags.bool(ALLOW_OTHER_KEYS.name) || session.style.mode == Mode::Etcd,
    })
}
