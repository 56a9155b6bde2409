//! The audit log is compared with the history, while it is rotated, its reader fails, memory is short, and the members
//! get signals and restart. Each member has another kind of destination. `check.rs` has the rules.

pub(crate) mod check;
mod destination;
#[cfg(test)]
mod tests;

use std::time::Duration;

use ::tests::SeededRng;
use anyhow::{Context, bail, ensure};
use api::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthUserAddRequest, AuthUserChangePasswordRequest,
    AuthUserGrantRoleRequest,
};
use bytes::Bytes;
use clap::ValueEnum;
use cluster_tests::{Client, Cluster, Plan, eventually};
use harness::test_support::{MetricsPage, Signal};
use tokio::time::timeout;
use tonic::Code;
use tonic::body::Body;
use tonic::codegen::{Service as _, http};

use self::destination::{Destination, Kind};
use crate::history::Op;
use crate::program::{Program, close_checked};
use crate::traffic::Traffic;

/// Those that etcd survives, and SIGHUP.
const SIGNALS: [Signal; 6] =
    [Signal::HUP, Signal::USR1, Signal::USR2, Signal::ALARM, Signal::XFSZ, Signal::IO];
/// The smallest that a member accepts. Eight unread responses of `UNREAD_BYTES` use it up.
const RESPONSE_MEMORY: &str = "--response-memory-bytes=16777216";
const UNREAD_KEY: &str = "/large/unread";
const UNREAD_BYTES: usize = 1_400_000;
/// On a busy machine, many reads time out before they hold any memory.
const MAX_UNREAD_RESPONSES: usize = 60;
/// A response with such a previous value needs memory from the budget.
const REPLACED_BYTES: usize = 100_000;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Graven
    program: Program,
    /// The number of members. Five have every kind of destination
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    members: u8,
    /// In each round, each destination is disturbed in every way that it can be, and each other step occurs once
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Offered calls per second
    #[arg(long, default_value_t = 500)]
    rate: u32,
    /// Leaves out leases, locks and compactions, which take seconds to end
    #[arg(long)]
    keys_only: bool,
    /// Uses only these destinations
    #[arg(long, value_delimiter = ',')]
    destinations: Vec<Kind>,
    /// Uses only these steps
    #[arg(long, value_delimiter = ',')]
    steps: Vec<Step>,
    /// Plants a fault, such as `AuditFault::LogsPassword`. Needs the binary that `cargo test` builds
    #[arg(long)]
    plant: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Step {
    /// The file is renamed, and removed once the member has left it
    Rename,
    /// The file is copied, gets more lines, and is truncated
    CopyTruncate,
    /// The file is copied, gets more lines, and is removed
    CopyRemove,
    /// The pipe has no reader for a while
    CloseReader,
    /// The pipe is removed while it holds lines, and is created again
    RecreatePipe,
    /// The member gets every signal that it must survive
    Signals,
    /// Unread responses use up the memory, until the response to a put is replaced by an error
    MemoryPressure,
    /// Lines are longer than a pipe takes at once
    LongLines,
    /// SIGTERM, and a start. A pipe has no reader at that start
    Terminate,
    /// kill -9, and a start
    Kill,
}

impl Step {
    /// The destinations that it disturbs. Empty for a step that any member can take.
    fn destinations(self) -> &'static [Kind] {
        match self {
            Self::Rename | Self::CopyRemove => &[Kind::File],
            Self::CopyTruncate => &[Kind::File, Kind::SharedFile],
            Self::CloseReader | Self::RecreatePipe => &[Kind::Pipe],
            Self::LongLines => &[Kind::Pipe, Kind::Socket, Kind::SharedPipe],
            Self::Signals | Self::MemoryPressure | Self::Terminate | Self::Kill => &[],
        }
    }
}

struct Run<'r> {
    rng: &'r mut SeededRng,
    cluster: Cluster,
    traffic: Traffic,
    /// By member.
    destinations: Vec<Destination>,
}

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    ensure!(options.program.is_graven(), "etcd has no audit log");
    let plan = Plan::mix(&vec![options.program.path.as_path(); options.members.into()]);
    let mut cluster = plan.real_timers().flags(&["--bcrypt-cost=4", RESPONSE_MEMORY]).prepare()?;
    let kinds = draw_destinations(options, rng);
    let mut destinations = Vec::new();
    for (member, kind) in cluster.iter_mut().zip(&kinds) {
        let level = rng.pick(&["info", "debug"]);
        println!("{} has a {kind:?}, and logs at the level {level}", member.name());
        member.set_flag(&format!("--log-level={level}"));
        member.environment.extend(options.plant.clone().map(|fault| ("GRAVEN_TEST_FAULT".to_owned(), fault)));
        let destination = Destination::prepare(*kind, member)?;
        destination.start(member)?;
        destinations.push(destination);
    }
    cluster.start().await?;
    let secrets = log_in(&cluster, rng).await?;
    let steps = draw_steps(options, &kinds, rng);
    let traffic = match options.keys_only {
        true => Traffic::start_with_keys_only(&cluster, rng, options.rate),
        false => Traffic::start(&cluster, std::slice::from_ref(&options.program), rng, options.rate),
    };
    let mut run = Run { rng, cluster, traffic, destinations };
    for (step, n) in steps {
        println!("{step:?} at m{n}");
        run.take(step, n).await.with_context(|| format!("{step:?} at m{n}"))?;
    }
    let Run { mut cluster, traffic, destinations, .. } = run;
    let (history, _) = traffic.finish(&cluster).await?;
    let mut other_outputs = Vec::new();
    for member in cluster.iter() {
        other_outputs.push(MetricsPage::get(member.endpoint())?.text().to_owned());
    }
    for member in cluster.iter_mut() {
        member.terminate().await?;
        other_outputs.push(member.log());
    }
    let logs = destinations.iter().map(Destination::text).collect::<anyhow::Result<Vec<_>>>()?;
    logs.iter().try_for_each(|log| check::ends_with_stop(log))?;
    println!("{}", check::writes(&history, &logs)?);
    check::secrets(&history, &secrets, logs.iter().chain(&other_outputs))?;
    close_checked(cluster)
}

/// Every kind occurs once before any is repeated.
fn draw_destinations(options: &Options, rng: &mut SeededRng) -> Vec<Kind> {
    let mut kinds = Kind::value_variants().to_vec();
    kinds.retain(|kind| options.destinations.is_empty() || options.destinations.contains(kind));
    kinds.sort_by_cached_key(|_| rng.next_u64());
    kinds.into_iter().cycle().take(options.members.into()).collect()
}

/// Each step with its member.
fn draw_steps(options: &Options, kinds: &[Kind], rng: &mut SeededRng) -> Vec<(Step, usize)> {
    let mut steps = Vec::new();
    for step in Step::value_variants().repeat(options.rounds) {
        let disturbed = (0..kinds.len()).filter(|n| step.destinations().contains(&kinds[*n]));
        let any = step.destinations().is_empty().then(|| rng.below(kinds.len()));
        steps.extend(disturbed.chain(any).map(|n| (step, n)));
    }
    steps.retain(|(step, _)| options.steps.is_empty() || options.steps.contains(step));
    steps.sort_by_cached_key(|_| rng.next_u64());
    steps
}

/// Turns authentication on, logs in at each member in right and wrong ways, and turns it off for the traffic. Returns the
/// passwords and tokens.
async fn log_in(cluster: &Cluster, rng: &mut SeededRng) -> anyhow::Result<Vec<String>> {
    let password = format!("password-{:x}", rng.next_u64());
    let mistaken_name = format!("root:{password}");
    let first = cluster[0].client();
    let user = AuthUserAddRequest { name: "root".into(), password: password.clone(), ..Default::default() };
    let role = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    // A step that an election interrupts may have been applied, so only the last one shows the result.
    eventually("authentication is on", async || {
        _ = first.auth().user_add(user.clone()).await;
        _ = first.auth().user_grant_role(role.clone()).await;
        _ = first.auth().auth_enable(AuthEnableRequest {}).await;
        first.login("root", &password).await
    })
    .await?;
    let mut secrets = vec![password.clone()];
    for member in cluster.iter() {
        let root =
            eventually("root logs in", async || member.client().login("root", &password).await).await?;
        secrets.extend(root.token().map(str::to_owned));
        ensure!(member.client().login("root", &format!("{password}-wrong")).await.is_err());
        ensure!(member.client().login(&mistaken_name, &password).await.is_err());
        let (name, password) = (mistaken_name.clone(), password.clone());
        let change = AuthUserChangePasswordRequest { name, password, ..Default::default() };
        ensure!(root.auth().user_change_password(change).await.is_err());
    }
    eventually("authentication is off", async || {
        if let Ok(root) = first.login("root", &password).await {
            root.auth().auth_disable(AuthDisableRequest {}).await?;
        }
        for member in cluster.iter() {
            member.client().get("any").await?;
        }
        Ok(())
    })
    .await?;
    Ok(secrets)
}

impl Run<'_> {
    /// Afterwards the destination works again, and has the mark of any gap.
    async fn take(&mut self, step: Step, n: usize) -> anyhow::Result<()> {
        let destination = self.destinations[n].clone();
        match step {
            Step::Rename => {
                destination.rename()?;
                self.write_and_flush(n).await?;
                destination.remove_renamed()?;
                // The member has created the new file, so there is nothing to wait for.
                return self.put(n, "/audit", 16).await;
            }
            Step::CopyTruncate | Step::CopyRemove => {
                let copy = destination.copy()?;
                self.write_and_flush(n).await?;
                destination.keep_copy(&copy);
                if step == Step::CopyTruncate { destination.truncate()? } else { destination.remove()? }
            }
            Step::CloseReader => {
                destination.close_reader()?;
                self.write_until_dropped(n).await?;
                self.write_until_dropped(n).await?;
                destination.open_reader()?;
            }
            Step::RecreatePipe => {
                destination.stop_reading();
                self.put(n, "/audit", 16).await?;
                eventually("the pipe holds lines", async || destination.check_unread()).await?;
                destination.remove()?;
                self.write_until_dropped(n).await?;
                destination.create_pipe()?;
            }
            Step::Signals => SIGNALS.into_iter().try_for_each(|signal| self.cluster[n].signal(signal))?,
            Step::MemoryPressure => self.use_up_memory(n).await?,
            Step::LongLines => {
                for _ in 0..3 {
                    _ = self.cluster[n].client().get_local(&"k".repeat(70_000)).await;
                }
            }
            Step::Terminate | Step::Kill => self.restart(step, n).await?,
        }
        self.write_and_flush(n).await?;
        check::counts_drops(&destination.text()?, self.dropped(n)?)
    }

    async fn restart(&mut self, step: Step, n: usize) -> anyhow::Result<()> {
        let destination = self.destinations[n].clone();
        if step == Step::Kill {
            self.cluster[n].kill()?;
        } else {
            self.cluster[n].terminate().await?;
            check::ends_with_stop(&destination.text()?)?;
        }
        let lacks_reader = destination.kind == Kind::Pipe && step == Step::Terminate;
        if lacks_reader {
            destination.close_reader()?;
        }
        destination.start(&mut self.cluster[n])?;
        self.cluster[n].ready().await?;
        if lacks_reader {
            self.write_until_dropped(n).await?;
            destination.open_reader()?;
        }
        Ok(())
    }

    /// A put of a unique value, which asks for the previous one.
    fn new_put(&mut self, key: &'static str, bytes: usize) -> Op {
        let value = format!("{:016x}", self.rng.next_u64()).repeat(bytes / 16);
        Op::Put { key: Bytes::from(key), value: value.into(), lease: 0 }
    }

    /// Repeats a put until the member acknowledges one.
    async fn put(&mut self, n: usize, key: &'static str, bytes: usize) -> anyhow::Result<()> {
        eventually("a put", async || {
            let put = self.new_put(key, bytes);
            let result = self.traffic.call_at(n, put.into()).await;
            if self.cluster[n].is_running() { Ok(result.map(drop)?) } else { Ok(()) }
        })
        .await?;
        ensure!(self.cluster[n].is_running(), "m{n} has ended: {:?}", self.cluster[n].exit_status());
        Ok(())
    }

    /// Writes, and waits until the member has passed on the line of a later call.
    async fn write_and_flush(&mut self, n: usize) -> anyhow::Result<()> {
        self.put(n, "/audit", 16).await?;
        let (marker, client) = (format!("marker-{}", self.rng.next_u64()), self.cluster[n].client());
        eventually("a line arrives", async || {
            client.get_local(&marker).await?;
            ensure!(self.destinations[n].has_line_with(&marker)?, "not yet");
            Ok(())
        })
        .await
    }

    async fn write_until_dropped(&mut self, n: usize) -> anyhow::Result<()> {
        let before = self.dropped(n)?;
        self.put(n, "/audit", 16).await?;
        eventually("lines are dropped", async || {
            self.cluster[n].client().get_local("any").await?;
            ensure!(self.dropped(n)? > before, "not yet");
            Ok(())
        })
        .await
    }

    fn dropped(&self, n: usize) -> anyhow::Result<u64> {
        let page = MetricsPage::get(self.cluster[n].endpoint())?;
        Ok(page.value("graven_audit_dropped_lines_total").context("the metric is missing")? as u64)
    }

    async fn use_up_memory(&mut self, n: usize) -> anyhow::Result<()> {
        self.put(n, UNREAD_KEY, UNREAD_BYTES).await?;
        self.put(n, "/large/replaced", REPLACED_BYTES).await?;
        let mut unread = Vec::new();
        for _ in 0..MAX_UNREAD_RESPONSES {
            let client = Client::with_stream_windows(self.cluster[n].endpoint().parse()?);
            // A read that waits for memory gets no response.
            unread.push((timeout(Duration::from_secs(1), begin_range(&client, UNREAD_KEY)).await, client));
            let put = self.new_put("/large/replaced", REPLACED_BYTES);
            let result = self.traffic.call_at(n, put.into()).await;
            if result.is_err_and(|status| status.code() == Code::ResourceExhausted) {
                return Ok(());
            }
        }
        bail!("{} unread responses have not used up the memory", unread.len())
    }
}

/// Returns the response before its body is read.
async fn begin_range(client: &Client, key: &str) -> anyhow::Result<http::Response<Body>> {
    let length = u8::try_from(key.len())?;
    let message = [&[0, 0, 0, 0, length + 2, b'\n', length], key.as_bytes()].concat();
    let request = http::Request::post("/etcdserverpb.KV/Range")
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Body::new(String::from_utf8(message)?))?;
    let mut channel = client.channel().clone();
    std::future::poll_fn(|cx| channel.poll_ready(cx)).await?;
    Ok(channel.call(request).await?)
}
