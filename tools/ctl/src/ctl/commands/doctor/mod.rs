//! `doctor`: a table of all members, then what is wrong with the cluster.
//!
//! `probe` asks one endpoint, `survey` asks all and merges their responses, `observe` and `compare` check the
//! members' client ports, [`diagnosis`] has the rules, and `print` writes the result.

mod compare;
mod http;
mod observe;
mod print;
mod probe;
mod survey;

use std::time::Duration;

use admin_api::gravenpb::Finding;
use admin_api::gravenpb::finding::Severity;
use diagnosis::Observations;

use super::super::exit::{Code, Exit};
use super::super::flags::{Flag, Kind};
use super::super::print::{Format, write_out};
use super::super::session::Session;
use super::super::tree::{Action, Arguments, Command, Group, Invocation};
use observe::ClientPorts;
use survey::Survey;

pub(super) static DOCTOR: Command = Command {
    usage: "doctor",
    short: "Examines all members, and names problems with their causes and remedies",
    long: "Prints a table of all members, then the findings with their causes and remedies, worst first.
It changes nothing and needs no quorum. One endpoint is enough; etcd members are examined through their metrics.

The exit code is 0 if the cluster is healthy, 1 after a warning, 2 after a critical finding, and 3 if the cluster could
not be examined.
",
    examples: "  {ctl} doctor
  {ctl} doctor -w json | jq -r '.findings[].code'
  {ctl} doctor --before-migration --endpoints etcd-1:2379",
    group: Some(Group::ClusterMaintenance),
    flags: &[
        Flag::new("before-migration", Kind::Bool(false), "also name what prevents replacing etcd members by Graven"),
        Flag::new("compare-data", Kind::Bool(true), "compare the members' hashes, for which each reads all its data"),
        Flag::new("ignore", Kind::List(&[]), "codes of findings to leave out of the output and the exit code"),
        Flag::new("sample", Kind::Duration(5_000_000_000), "time between the two readings of an etcd member's metrics"),
    ],
    arguments: Arguments::Rejected,
    usage_error: Code::BadArgs,
    action: Action::Run(run),
    ..Command::EMPTY
};

/// The exit codes of monitoring plugins.
const WARNING: Code = Code::Other(1);
const CRITICAL: Code = Code::Other(2);
const UNKNOWN: Code = Code::Other(3);

fn run(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let findings = examine(&mut invocation).map_err(|exit| match exit.code {
        Code::BadArgs | Code::BadFeature => exit,
        _ => Exit { code: UNKNOWN, ..exit },
    })?;
    match findings.first().map(Finding::severity) {
        Some(Severity::Critical) => Err(Exit::silent(CRITICAL)),
        Some(Severity::Warning) => Err(Exit::silent(WARNING)),
        _ if findings.iter().any(|finding| finding.code == "metrics-only") => Err(Exit::silent(UNKNOWN)),
        _ => Ok(()),
    }
}

fn examine(invocation: &mut Invocation<'_>) -> Result<Vec<Finding>, Exit> {
    let sample = invocation.flags.duration("sample");
    let sample = u64::try_from(sample).map_err(|_| Exit::bad_args("--sample must not be negative"))?;
    let is_before_migration = invocation.flags.bool("before-migration");
    let compares_data = invocation.flags.bool("compare-data");
    let ignored = invocation.flags.list("ignore").to_vec();
    let session = Session::unauthenticated(invocation)?;
    let render = match session.style.format {
        Format::Simple | Format::Table => print::text,
        Format::Json => print::json,
        format => return Err(format.unsupported()),
    };
    let timeout =
        Duration::from_nanos(u64::try_from(invocation.flags.duration("command-timeout")).unwrap_or(0));
    let (cluster, mut findings) = session.run(tokio::task::LocalSet::new().run_until(async {
        let survey = Survey::run(&session.client, timeout, Duration::from_nanos(sample)).await?;
        let cluster = survey.cluster();
        let settings = survey.etcd_settings().await;
        let client = survey.logged_in().unwrap_or(&session.client);
        let ports =
            ClientPorts::open(client, survey.responding_addresses(), cluster.members(), timeout).await;
        let observations = Observations {
            details: survey.details(&settings),
            client_urls: ports.url_checks(),
            data: if compares_data { ports.read_data().await } else { Default::default() },
            is_kubernetes_store: is_before_migration && survey.is_kubernetes_store(&settings).await,
        };
        drop(ports);
        let cluster = cluster.with_observations(observations);
        let mut findings = match is_before_migration {
            true => cluster.diagnose_before_migration(&settings),
            false => cluster.diagnose(),
        };
        diagnosis::add_transfers(&mut findings, survey.findings_of_members());
        Ok::<_, Exit>((cluster, findings))
    }))?;
    findings.retain(|finding| !ignored.contains(&finding.code));
    write_out(render(cluster.members(), &findings).as_bytes());
    Ok(findings)
}
