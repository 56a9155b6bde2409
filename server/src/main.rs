//! `graven`: one member.

use std::io::{self, Write as _};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result};
use server::{
    Config, ConfigError, FlagError, Flags, Logging, Parsed, Removal, Removed, Server, ServiceManager,
};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use signal_hook::iterator::Signals;
use tracing::{error, info, warn};

fn main() -> ExitCode {
    if let Some(arch) = server::unsupported_arch(std::env::var("ETCD_UNSUPPORTED_ARCH").ok().as_deref()) {
        server::start_default_log();
        error!(
            arch,
            "Refusing to run etcd on unsupported architecture since ETCD_UNSUPPORTED_ARCH is not set"
        );
        return ExitCode::from(1);
    }
    let args = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
    let environment = std::env::vars_os()
        .map(|(name, value)| (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()));
    let flags = match Flags::parse(args, environment) {
        Ok(Parsed::Run(flags)) => flags,
        Ok(Parsed::Help) => {
            print(&server::help());
            return ExitCode::SUCCESS;
        }
        Err(error) => return reject(&error),
    };
    if flags.asks_for_version() {
        print(&server::version_text());
        return ExitCode::SUCCESS;
    }
    // The log first: as with etcd, it is told what is wrong with the rest.
    let config = match start_log(&flags).and_then(|()| Config::from_flags(&flags).map_err(StartError::from)) {
        Ok(config) => config,
        Err(rejection) => return rejection.report(),
    };
    match run(&config) {
        Ok(None) => ExitCode::SUCCESS,
        Err(error) if error.is::<Removed>() => ExitCode::SUCCESS,
        Ok(Some(signal)) => {
            if !is_init() {
                // The shell sees what ended us, as with etcd.
                let _ = signal_hook::low_level::emulate_default_handler(signal);
            }
            ExitCode::SUCCESS
        }
        Err(error) => {
            error!(error = server::error_chain(error.as_ref()), "failed to start or run");
            ExitCode::from(1)
        }
    }
}

/// Runs until a signal asks to stop, and says which; or until the cluster removes the member.
fn run(config: &Config) -> Result<Option<i32>> {
    let mut signals = StopSignals::listen().context("cannot listen for signals")?;
    config.remarks.iter().for_each(server::ConfigNote::log);
    for notice in &config.notices {
        warn!("{notice}");
    }
    info!(
        etcd_version = server::ETCD_VERSION,
        graven_version = env!("CARGO_PKG_VERSION"),
        name = %config.name,
        data_dir = %config.storage.data_dir.display(),
        "starting an etcd server"
    );
    server::raise_descriptor_limit();
    let manager = ServiceManager::from_environment(|name| std::env::var_os(name));
    server::allow_repair(config);
    let server = Server::start(config)?;
    manager.ready();
    manager.watch(server.liveness_probe()).context("no thread for the init daemon's watchdog")?;
    let signal = signals.wait(server.removal()).context("no thread to wait for a removal")?;
    if let Some(signal) = signal {
        let name = if signal == SIGINT { "interrupt" } else { "terminated" };
        info!(signal = name, "received signal; shutting down");
    }
    manager.stopping();
    server.stop()?;
    Ok(signal)
}

/// The signals that ask a member to stop. One that comes while it starts, or after another, ends the process at once:
/// everything acknowledged is on disk, and the next start takes it from there.
struct StopSignals {
    exit_immediately: Arc<AtomicBool>,
    signals: Signals,
}

impl StopSignals {
    fn listen() -> io::Result<StopSignals> {
        let exit_immediately = Arc::new(AtomicBool::new(true));
        for signal in [SIGINT, SIGTERM] {
            match is_init() {
                true => {
                    flag::register_conditional_shutdown(signal, 128 + signal, Arc::clone(&exit_immediately))?
                }
                false => flag::register_conditional_default(signal, Arc::clone(&exit_immediately))?,
            };
            // After the condition was looked at: the first one only sets it.
            flag::register(signal, Arc::clone(&exit_immediately))?;
        }
        Ok(StopSignals { exit_immediately, signals: Signals::new([SIGINT, SIGTERM])? })
    }

    /// The next signal, of which the member takes care itself; none if it is removed before.
    fn wait(&mut self, removal: Removal) -> io::Result<Option<i32>> {
        let waiting = self.signals.handle();
        std::thread::Builder::new().name("graven-removal".into()).spawn(move || {
            removal.wait();
            waiting.close();
        })?;
        self.exit_immediately.store(false, Ordering::SeqCst);
        Ok(self.signals.forever().next())
    }
}

/// The first process of a container: signals don't end it unless it ends itself.
fn is_init() -> bool {
    std::process::id() == 1
}

fn reject(error: &FlagError) -> ExitCode {
    match error {
        FlagError::Usage(text) => {
            print_error(&format!("{text}\nsee 'graven --help'"));
            ExitCode::from(2)
        }
        FlagError::Shadowed { env } => {
            server::start_default_log();
            error!(environment_variable = env, "{}", server::SHADOWED);
            ExitCode::from(1)
        }
        other => StartError { reason: other.to_string(), exit_code: 1 }.report(),
    }
}

/// Why the member does not even try to start.
struct StartError {
    reason: String,
    exit_code: u8,
}

impl From<ConfigError> for StartError {
    fn from(error: ConfigError) -> StartError {
        StartError { reason: error.to_string(), exit_code: error.exit_code() }
    }
}

impl StartError {
    fn report(self) -> ExitCode {
        // Where there is no log yet, its settings are what is wrong.
        server::start_default_log();
        error!(error = self.reason, "failed to verify flags");
        ExitCode::from(self.exit_code)
    }
}

fn start_log(flags: &Flags) -> Result<(), StartError> {
    server::start_log(&Logging::from_flags(flags)?).map_err(|reason| StartError { reason, exit_code: 1 })
}

/// To standard output. A reader that has gone away has read enough.
fn print(text: &str) {
    let _ = writeln!(io::stdout().lock(), "{}", text.trim_end());
}

/// To standard error, for the eyes of who has typed it; there is nobody to tell when that fails.
fn print_error(text: &str) {
    let _ = writeln!(io::stderr().lock(), "{text}");
}
