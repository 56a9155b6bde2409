//! `doctor`: a table of all members, then what is wrong with the cluster.
//!
//! `probe` asks one endpoint, `survey` asks all and merges their responses, `observe` checks the
//! members' client ports, [`diagnosis`] has the rules, and `print` writes the result.

pub(super) mod http_get;
mod observe;
mod print;
pub(super) mod probe;
mod survey;

use features::diagnosis::{DEFAULT_SINCE, MAX_SINCE, Observations, Trouble, is_code};
use observe::ClientPorts;
use server_base::admin_api::gravenpb::finding::Severity;
use survey::Survey;

use crate::cli::{Arguments, Code, Command, Exit, Flag, Invocation, Kind, duration, switch, write_out};
use crate::ctl::session::Session;

pub(super) static DOCTOR: Command = Command {
    usage: "doctor",
    short: "Examines all members, and names problems with their causes and remedies",
    long: "Prints a table of all members, then the findings with their causes and remedies, worst first.
It also reads what the members have recorded: a trouble that has ended, or a mere change, is a note.
It changes nothing and needs no quorum. One endpoint is enough; etcd members are examined through their metrics.
It knows a list of causes. Without a warning, it says what it has checked and what it could not check.

The exit code is 0 without a warning, 1 after a warning, 2 after a critical finding, and 3 if the cluster could not be
examined.
",
    examples: "  {ctl} doctor
  {ctl} doctor --since 12h --evidence
  {ctl} doctor -w json | jq -r '.findings[].code'
  {ctl} doctor --before-migration --endpoints etcd-1:2379",
    flags: &[
        switch("before-migration", "also name what prevents replacing etcd members by Graven"),
        Flag::new("compare-data", Kind::Bool(true), "compare the members' hashes, for which each reads all its data"),
        switch("evidence", "also print the evidence of each finding, and further advice"),
        Flag::new("ignore", Kind::List(&[]), "codes of findings to leave out of the output and the exit code"),
        Flag::new("sample", Kind::Duration(5_000_000_000), "time between the two readings of an etcd member's metrics"),
        Flag::new("since", Kind::Duration(DEFAULT_SINCE.as_nanos() as i64), "how far to look back, at most 48h"),
    ],
    arguments: Arguments::Rejected,
    usage_error: Code::BadArgs,
    ..Command::running(run)
};

/// The exit codes of monitoring plugins.
const WARNING: Code = Code::Other(1);
const CRITICAL: Code = Code::Other(2);
const UNKNOWN: Code = Code::Other(3);

fn run(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let troubles = examine(&mut invocation).map_err(|exit| match exit.code {
        Code::BadArgs | Code::BadFeature => exit,
        _ => Exit { code: UNKNOWN, ..exit },
    })?;
    match troubles.first().map(|trouble| trouble.finding.severity()) {
        Some(Severity::Critical) => Err(Exit::silent(CRITICAL)),
        Some(Severity::Warning) => Err(Exit::silent(WARNING)),
        _ if troubles.iter().any(|trouble| trouble.finding.code == "metrics-only") => {
            Err(Exit::silent(UNKNOWN))
        }
        _ => Ok(()),
    }
}

fn examine(invocation: &mut Invocation<'_>) -> Result<Vec<Trouble>, Exit> {
    let sample = duration(&invocation.flags, "sample")?;
    let since = duration(&invocation.flags, "since")
        .ok()
        .filter(|since| *since <= MAX_SINCE)
        .ok_or_else(|| Exit::bad_args("--since must be from 0 to 48h"))?;
    let [is_before_migration, compares_data, with_evidence] =
        ["before-migration", "compare-data", "evidence"].map(|name| invocation.flags.bool(name));
    let ignored = invocation.flags.list("ignore").to_vec();
    if let Some(code) = ignored.iter().find(|code| !is_code(code)) {
        return Err(Exit::bad_args(format!(
            "--ignore: no finding has the code {code:?}. Give the word after a finding's severity, such as data-at-risk"
        )));
    }
    let session = Session::unauthenticated(invocation)?;
    let is_json = session.style.format.is_json()?;
    let (cluster, troubles) = session.run(async {
        let survey = Survey::run(&session.client, sample).await?;
        let cluster = survey.cluster();
        let settings = survey.etcd_settings().await;
        let client = survey.logged_in().unwrap_or(&session.client);
        let ports = ClientPorts::open(client, survey.responding_addresses(), cluster.members()).await;
        let observations = Observations {
            details: survey.details(&settings),
            records: survey.records(since.min(DEFAULT_SINCE)).await,
            long_records: if since > DEFAULT_SINCE { survey.records(since).await } else { Vec::new() },
            since,
            client_urls: ports.url_checks(),
            data: if compares_data { ports.read_data().await } else { Default::default() },
            is_kubernetes_store: is_before_migration && survey.is_kubernetes_store(&settings).await,
        };
        drop(ports);
        let cluster = cluster.with_observations(observations);
        let mut troubles = cluster.troubles(is_before_migration.then_some(&settings[..]), &ignored);
        features::diagnosis::add_transfers(&mut troubles, survey.findings_of_members());
        troubles.retain(|trouble| !ignored.contains(&trouble.finding.code));
        Ok::<_, Exit>((cluster, troubles))
    })?;
    let members = cluster.members();
    let coverage = cluster.coverage(&ignored);
    write_out(match is_json {
        true => print::json(members, &troubles, &coverage),
        false => print::text(members, &troubles, &coverage, with_evidence),
    });
    Ok(troubles)
}
