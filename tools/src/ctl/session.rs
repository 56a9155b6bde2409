//! The client, runtime and output style of one command.

use std::time::{Duration, Instant};

use tonic::{Request, Response, Status};

use super::client::{CallError, Client, Deadline, Retry, Service};
use super::password;
use super::print::{Output, Style};
use super::settings::{self, Settings};
use crate::cli::{Exit, Flag, Flags, Format, Invocation, Mode, write_err, write_out};

/// A snapshot cannot be resumed. After a pause of a slow link, the response to a ping follows megabytes of it.
const SAVE_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct Session {
    pub(crate) client: Client,
    pub(crate) style: Style,
    runtime: tokio::runtime::Runtime,
}

impl Session {
    /// Logs in if a user is given.
    pub(crate) fn open(invocation: &mut Invocation<'_>) -> Result<Session, Exit> {
        let session = Session::unauthenticated(invocation)?;
        session.run(session.client.authenticate(session.deadline()))?;
        Ok(session)
    }

    /// Applies the environment to the flags and validates them. Does not connect.
    pub(crate) fn unauthenticated(invocation: &mut Invocation<'_>) -> Result<Session, Exit> {
        let inherited: Vec<&'static Flag> = invocation.path.inherited().collect();
        let mode = invocation.mode();
        let flags = &mut invocation.flags;
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
        });
        let is_watch = invocation.path.command().name() == "watch";
        let is_save = invocation.path.command().name() == "save";
        let warnings = settings::apply_environment(flags, &inherited, mode, is_watch, variables)?;
        warnings.iter().for_each(|warning| write_err(warning));
        if flags.bool("debug") {
            show_settings(flags, inherited);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(Exit::error)?;
        // etcdctl prompts on stdout, which may get the snapshot.
        let prompt_mode = if is_save { Mode::Native } else { mode };
        let mut settings = Settings::from_flags(flags, mode, || password::prompt("Password: ", prompt_mode))?;
        if is_save && !flags.is_changed("keepalive-timeout") {
            settings.keepalive_timeout = SAVE_KEEPALIVE_TIMEOUT;
        }
        let discovered = settings::discover_endpoints(flags)?;
        if !discovered.is_empty() {
            settings.endpoints = discovered;
        }
        let format = Format::parse(flags.text("write-out"))?;
        let style = Style { hex: flags.bool("hex"), mode, ..Style::of(format) };
        Ok(Session { client: Client::new(settings)?, style, runtime })
    }

    /// For cluster changes. Rejects an unsupported output format first; etcdctl fails only after making the change.
    pub(crate) fn open_for_change(invocation: &mut Invocation<'_>) -> Result<Session, Exit> {
        let session = Session::open(invocation)?;
        match (session.style.mode, session.style.format) {
            (Mode::Native, format @ (Format::Fields | Format::Table)) => Err(format.unsupported()),
            _ => Ok(session),
        }
    }

    pub(crate) fn deadline(&self) -> Deadline {
        Some(Instant::now() + self.client.settings.command_timeout)
    }

    pub(crate) fn run<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    /// Sends a request within the command's timeout.
    pub(crate) fn unary<S: Service, M: Clone, T>(
        &self,
        retry: Retry,
        method: impl AsyncFn(&mut S, Request<M>) -> Result<Response<T>, Status>,
        request: &M,
    ) -> Result<T, CallError> {
        self.run(self.client.unary(retry, self.deadline(), method, request))
    }

    /// Unhealthy endpoints may go to stderr.
    pub(crate) fn print(&self, output: &Output) -> Result<(), Exit> {
        self.style.render(output).map(write_out)
    }
}

fn show_settings(flags: &Flags, mut known: Vec<&'static Flag>) {
    known.sort_by_key(|flag| flag.name);
    for flag in known {
        write_err(&format!("{}={}\n", settings::variable(flag.name), flags.shown(flag.name)));
    }
}
