//! What a command needs to talk to the cluster and to print the answer.

use super::client::{Client, Deadline, Failure, Repeat};
use super::discovery;
use super::environment;
use super::exit::{Code, Exit};
use super::flags::{Flag, Flags};
use super::password;
use super::print::{Answer, Format, Style, write_err};
use super::settings::Settings;
use super::tree::{Invocation, Manner};
use api::etcdserverpb::kv_client::KvClient;
use prost::Message;
use std::time::{Duration, Instant};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

pub(crate) struct Session {
    pub(crate) client: Client,
    pub(crate) style: Style,
    pub(crate) dial_timeout: Duration,
    command_timeout: Duration,
    runtime: tokio::runtime::Runtime,
}

impl Session {
    /// Logs in, if there is a user.
    pub(crate) fn open(invocation: &mut Invocation<'_>) -> Result<Session, Exit> {
        let session = Session::unauthenticated(invocation)?;
        session.run(session.client.authenticate(session.deadline()))?;
        Ok(session)
    }

    /// Lets the environment complete the flags, then checks them. Connects to nobody.
    pub(crate) fn unauthenticated(invocation: &mut Invocation<'_>) -> Result<Session, Exit> {
        let inherited: Vec<&'static Flag> = invocation.path.inherited().collect();
        let manner = invocation.manner();
        let flags = &mut invocation.flags;
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
        });
        let is_watch = invocation.path.command().name() == "watch";
        let warnings = environment::apply(flags, &inherited, manner, is_watch, variables)?;
        warnings.iter().for_each(|warning| write_err(warning));
        if flags.bool("debug") {
            show_settings(flags, inherited);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Exit::new(Code::Error, error))?;
        let mut settings = Settings::from_flags(flags, manner, || password::ask("Password: ", manner))?;
        let discovered = discovery::endpoints(flags)?;
        if !discovered.is_empty() {
            settings.endpoints = discovered;
        }
        let format = Format::parse(flags.text("write-out"))?;
        Ok(Session {
            dial_timeout: settings.dial_timeout,
            client: Client::new(settings)?,
            style: Style { hex: flags.bool("hex"), manner, ..Style::of(format) },
            command_timeout: Duration::from_nanos(
                u64::try_from(flags.duration("command-timeout")).unwrap_or(0),
            ),
            runtime,
        })
    }

    /// For a change of the cluster. etcdctl makes the change, and only then fails for a format that can't show it.
    pub(crate) fn open_for_change(invocation: &mut Invocation<'_>) -> Result<Session, Exit> {
        let session = Session::open(invocation)?;
        match (session.style.manner, session.style.format) {
            (Manner::Own, format @ (Format::Fields | Format::Table)) => Err(format.unsupported()),
            _ => Ok(session),
        }
    }

    /// For commands that `--command-timeout` limits.
    pub(crate) fn deadline(&self) -> Deadline {
        Some(Instant::now() + self.command_timeout)
    }

    pub(crate) fn run<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    /// One call over whichever endpoint answers.
    pub(crate) fn call<T>(
        &self,
        repeat: Repeat,
        deadline: Deadline,
        send: impl AsyncFn(Channel) -> Result<Response<T>, Status>,
    ) -> Result<T, Failure> {
        self.run(self.client.call(repeat, deadline, send))
    }

    /// One request that must not be sent twice.
    pub(crate) fn once<M: Clone, T>(
        &self,
        request: &M,
        send: impl AsyncFn(Channel, Request<M>) -> Result<Response<T>, Status>,
    ) -> Result<T, Exit> {
        let deadline = self.deadline();
        let send = async |channel| send(channel, self.client.request(request.clone(), deadline)).await;
        self.call(Repeat::No, deadline, send).map_err(|failure| Exit::new(Code::Error, failure))
    }

    /// One request about keys. What is too large is refused before it is sent.
    pub(crate) fn kv<M: Message + Clone, T>(
        &self,
        repeat: Repeat,
        deadline: Deadline,
        request: &M,
        send: impl AsyncFn(KvClient<Channel>, Request<M>) -> Result<Response<T>, Status>,
    ) -> Result<T, Exit> {
        let client = &self.client;
        let response = client.check_size(request).and_then(|()| {
            self.call(repeat, deadline, async |channel| {
                let kv = KvClient::new(channel).max_decoding_message_size(client.limits().1);
                send(kv, client.request(request.clone(), deadline)).await
            })
        });
        response.map_err(|failure| Exit::new(Code::Error, failure))
    }

    pub(crate) fn print(&self, answer: &Answer) -> Result<(), Exit> {
        self.style.print(answer)
    }
}

fn show_settings(flags: &Flags, mut known: Vec<&'static Flag>) {
    known.sort_by_key(|flag| flag.name);
    for flag in known {
        write_err(&format!("{}={}\n", environment::variable(flag.name), flags.shown(flag.name)));
    }
}
