//! One member: its binary, flags, ports and directory, and its process while it runs.

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use harness::test_support::{Port, Process, Signal, TestCommand};
use tokio_rustls::rustls::ClientConfig;

use crate::{Client, Network, Plan, Reaper, eventually};

/// Makes the request timeout 15 s. It is no longer because the first election waits for a random part of it.
const LONG_ELECTION: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) plan: Plan,
    pub(crate) client_tls: Option<Arc<ClientConfig>>,
    pub(crate) reaper: Reaper,
    pub(crate) network: Network,
    pub(crate) dir: tempfile::TempDir,
}

/// A member of a [`Cluster`](crate::Cluster), running or not.
#[derive(Debug)]
pub struct Member {
    /// The binary of the next start.
    pub program: PathBuf,
    /// Additional environment variables of the next start.
    pub environment: Vec<(String, String)>,
    /// Where the process runs, and so where its `unix://` URLs lead.
    pub working_dir: PathBuf,
    number: usize,
    flags: Vec<String>,
    peer_url: String,
    client_port: Port,
    _peer_port: Port,
    process: Option<Process>,
    paused: bool,
    shared: Arc<Shared>,
}

impl Member {
    pub(crate) fn new(shared: Arc<Shared>, number: usize, program: &Path) -> anyhow::Result<Self> {
        let (client_port, peer_port) = (Port::reserve()?, Port::reserve()?);
        let scheme = if shared.plan.peer_tls { "https" } else { "http" };
        let listening = peer_port.address();
        let advertised =
            if shared.plan.proxied { shared.network.proxy(number, listening)? } else { listening };
        let mut member = Self {
            program: program.to_owned(),
            environment: Vec::new(),
            working_dir: ".".into(),
            number,
            flags: Vec::new(),
            peer_url: format!("{scheme}://{advertised}"),
            client_port,
            _peer_port: peer_port,
            process: None,
            paused: false,
            shared: shared.clone(),
        };
        member.flags = vec![
            format!("--name={}", member.name()),
            format!("--data-dir={}", member.data_dir().display()),
            format!("--listen-client-urls={}", member.client_url()),
            format!("--advertise-client-urls={}", member.client_url()),
            format!("--listen-peer-urls={scheme}://{listening}"),
            format!("--initial-advertise-peer-urls={}", member.peer_url),
        ];
        shared.plan.flags.iter().for_each(|flag| member.set_flag(flag));
        fs::create_dir(member.dir())?;
        Ok(member)
    }

    /// `m0`, `m1` and so on.
    pub fn name(&self) -> String {
        format!("m{}", self.number)
    }

    /// HOST:PORT for clients.
    pub fn endpoint(&self) -> String {
        self.client_port.address().to_string()
    }

    /// The URL for clients.
    pub fn client_url(&self) -> String {
        let scheme = if self.shared.plan.client_tls { "https" } else { "http" };
        format!("{scheme}://{}", self.endpoint())
    }

    /// The URL for peers.
    pub fn peer_url(&self) -> String {
        self.peer_url.clone()
    }

    /// The directory that contains its data directory.
    pub fn dir(&self) -> PathBuf {
        self.shared.dir.path().join(self.name())
    }

    /// The data directory, which the first start creates.
    pub fn data_dir(&self) -> PathBuf {
        self.dir().join("data")
    }

    /// A client with a connection of its own.
    pub fn client(&self) -> Client {
        Client::new(self.client_port.address(), self.shared.client_tls.clone())
    }

    /// Runs the `gravenctl` beside this member's binary against it, without TLS. Returns stdout, or fails with stderr.
    pub async fn ctl(&self, words: &[&str]) -> anyhow::Result<String> {
        let mut command = Command::for_test(self.program.with_file_name("gravenctl"));
        command.env_reset().args(["--dial-timeout=1m", "--command-timeout=1m", "--endpoints"]);
        command.arg(self.endpoint()).args(words);
        let output = tokio::task::spawn_blocking(move || command.output()).await?.context("gravenctl")?;
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        ensure!(output.status.success(), "{stdout}{stderr}");
        Ok(stdout.into_owned())
    }

    /// The member id. The member must be running.
    pub async fn id(&self) -> anyhow::Result<u64> {
        let client = self.client();
        let status = eventually("a member reports its id", async || Ok(client.status().await?)).await?;
        Ok(status.header.unwrap_or_default().member_id)
    }

    /// Sets or replaces `--name=value` for the next start.
    pub fn set_flag(&mut self, flag: &str) {
        self.unset_flag(flag);
        self.flags.push(flag.to_owned());
    }

    /// The value of `--name` at the next start.
    pub fn flag(&self, name: &str) -> Option<&str> {
        self.flags.iter().find_map(|own| own.strip_prefix(name)?.strip_prefix('='))
    }

    /// Whether it has `--replica`, which has no effect after a promotion.
    pub fn has_replica_flag(&self) -> bool {
        self.flag("--replica") == Some("true")
    }

    /// Removes `--name` for the next start.
    pub fn unset_flag(&mut self, flag: &str) {
        self.flags.retain(|own| own.split('=').next() != flag.split('=').next());
    }

    /// Starts the process without waiting, because it may need other members to become [`ready`](Self::ready).
    pub fn start(&mut self) -> anyhow::Result<()> {
        self.spawn(None)
    }

    /// Like [`start`](Self::start), with this standard output and standard error in place of its [`log`](Self::log).
    pub fn start_with_output(&mut self, output: OwnedFd) -> anyhow::Result<()> {
        self.spawn(Some(output))
    }

    fn spawn(&mut self, output: Option<OwnedFd>) -> anyhow::Result<()> {
        ensure!(!self.is_running(), "{} is still running", self.name());
        let log = File::options().create(true).read(true).append(true).open(self.log_path())?;
        let mut command = Command::for_test(&self.program);
        command.envs(self.shared.plan.has_tiny_base.then_some(harness::test_support::TINY_BASE));
        command.args(&self.flags).envs(self.environment.clone()).current_dir(&self.working_dir);
        command
            .envs(self.shared.plan.file_variables.iter().map(|(name, file)| (name, self.dir().join(file))));
        self.shared.plan.timers.apply(&mut command, LONG_ELECTION);
        self.shared.plan.storage.apply(&mut command);
        let output = output.map_or_else(|| log.try_clone().map(OwnedFd::from), Ok)?;
        let process = Process::spawn_with_output(self.shared.reaper.adopt(&mut command), log, output)?;
        self.shared.network.register(self.number, process.pid());
        self.process = Some(process);
        self.paused = false;
        Ok(())
    }

    /// Waits until the member serves clients and knows a leader. Fails at once if the process exits.
    pub async fn ready(&self) -> anyhow::Result<()> {
        let client = self.client();
        eventually(&format!("{} is ready", self.name()), async || {
            if self.is_running() {
                let status = client.status().await?;
                ensure!(status.leader != 0, "it has no leader");
                ensure!(!status.errors.iter().any(|error| error.contains("not ready")), "it is not ready");
            }
            Ok(())
        })
        .await?;
        ensure!(self.is_running(), "{} is not running: {:?}", self.name(), self.exit_status());
        Ok(())
    }

    /// Sends SIGKILL if the member is running.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.process.take().map_or(Ok(()), |process| process.kill())
    }

    /// Sends SIGTERM and waits for the exit.
    pub async fn terminate(&mut self) -> anyhow::Result<ExitStatus> {
        self.resume()?;
        self.signal(Signal::TERM)?;
        let status = self.exited().await?;
        self.process = None;
        Ok(status)
    }

    /// Waits until the process exits on its own.
    pub async fn exited(&self) -> anyhow::Result<ExitStatus> {
        eventually(&format!("{} exits", self.name()), async || self.exit_status().context("not yet")).await
    }

    /// Sends SIGSTOP.
    pub fn pause(&mut self) -> anyhow::Result<()> {
        self.paused = true;
        self.signal(Signal::STOP)
    }

    /// Sends SIGCONT.
    pub fn resume(&mut self) -> anyhow::Result<()> {
        self.paused = false;
        self.signal(Signal::CONT)
    }

    /// Kills the member and removes its data directory.
    pub fn wipe(&mut self) -> anyhow::Result<()> {
        self.kill()?;
        if self.data_dir().exists() {
            fs::remove_dir_all(self.data_dir())?;
        }
        Ok(())
    }

    /// The process id, while the process exists.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().filter(|process| process.exit_status().is_none()).map(Process::pid)
    }

    /// Whether there is a process, paused or not.
    pub fn is_running(&self) -> bool {
        self.pid().is_some()
    }

    /// Whether the process is running and not paused.
    pub fn is_up(&self) -> bool {
        self.is_running() && !self.paused
    }

    /// The exit status, if the process exited on its own.
    pub fn exit_status(&self) -> Option<ExitStatus> {
        self.process.as_ref()?.exit_status()
    }

    /// The log of all its runs.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.log_path()).unwrap_or_default()).into_owned()
    }

    /// Waits until the log contains `text`.
    pub async fn logs(&self, text: &str) -> anyhow::Result<()> {
        let what = format!("{} logs {text:?}", self.name());
        eventually(&what, async || self.log().contains(text).then_some(()).context("not yet")).await
    }

    fn log_path(&self) -> PathBuf {
        self.dir().with_extension("log")
    }

    /// Sends a signal. Fails if the process has exited.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        self.process.as_ref().with_context(|| format!("{} is not running", self.name()))?.signal(signal)
    }
}
