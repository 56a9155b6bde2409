//! `graven`: one member, or a proxy.

use std::io::{self, Write as _};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result};
use base::threads::CoreCount;
use features::proxy;
use server::{
    Config, ConfigError, FlagError, Flags, Logging, Parsed, Removal, Removed, Server, ServiceManager,
};
use server_base::allocator;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use signal_hook::iterator::Signals;
use tracing::{error, info};

fn main() -> ExitCode {
    net::resolver::use_built_in_services();
    if server::program::run_system_call_probe() {
        return ExitCode::SUCCESS;
    }
    server::program::ignore_unused_signals();
    if let Some(arch) = server::unsupported_arch(std::env::var("ETCD_UNSUPPORTED_ARCH").ok().as_deref()) {
        server::start_default_log();
        error!(
            arch,
            "Refusing to run etcd on unsupported architecture since ETCD_UNSUPPORTED_ARCH is not set"
        );
        return ExitCode::from(1);
    }
    match proxy::parse(std::env::args_os().skip(1)) {
        proxy::Parsed::NoProxy => {}
        proxy::Parsed::Run(command) => {
            configure_allocator();
            return run_proxy(&command).unwrap_or_else(|error| {
                print_error(&format!("Error: {error:#}"));
                ExitCode::from(1)
            });
        }
        proxy::Parsed::Help(text) => {
            print(&text);
            return ExitCode::SUCCESS;
        }
        proxy::Parsed::Invalid(text) => {
            print_error(&text);
            return ExitCode::from(1);
        }
    }
    let flags = match Flags::parse_with_environment(std::env::args_os().skip(1)) {
        Ok(Parsed::Run(flags)) => flags,
        Ok(Parsed::Help) => {
            print(&server::help());
            return ExitCode::SUCCESS;
        }
        Err(error) => return reject(&error),
    };
    server::program::ignore_hangup_if_audited(&flags);
    if flags.asks_for_version() {
        print(&server::version_text());
        return ExitCode::SUCCESS;
    }
    configure_allocator();
    server::program::begin_record(&flags);
    // Start logging first: as in etcd, other configuration errors go to the log.
    let logging =
        Logging::from_flags(&flags).and_then(|logging| server::start_log(&logging).map_err(ConfigError::new));
    let config = match logging.and_then(|()| Config::from_flags(&flags)) {
        Ok(config) => config,
        Err(error) => {
            server::program::record_invalid_flags(&flags, &error.to_string());
            return report(&error);
        }
    };
    let queued_log = server::program::queue_log_lines();
    match run(&flags, &config) {
        Ok(None) => ExitCode::SUCCESS,
        Err(error) if error.is::<Removed>() => ExitCode::SUCCESS,
        Ok(Some(signal)) => {
            drop(queued_log);
            exit_by(signal)
        }
        Err(error) => {
            let error = server::error_chain(error.as_ref());
            let fatal = server::program::is_failed_start_fatal(&config, &error);
            error!(error, fatal, "failed to start or run");
            ExitCode::from(1)
        }
    }
}

/// Call it before the first thread starts.
fn configure_allocator() {
    allocator::configure(engine::process_memory());
    base::threads::when_each_starts(allocator::register_thread);
}

/// Runs until a stop signal, which it returns, or until the cluster removes the member.
fn run(flags: &Flags, config: &Config) -> Result<Option<i32>> {
    let mut signals = StopSignals::listen().context("cannot listen for signals")?;
    config.log_notes();
    server::program::log_settings(flags, config);
    server::raise_descriptor_limit();
    let manager = ServiceManager::from_environment(|name| std::env::var_os(name));
    server::program::probe_system_calls();
    server::program::allow_repair(config);
    let server = Server::open(config, &|| signals.end_startup())?;
    manager.ready();
    server.ping_watchdog(&manager);
    let signal = signals.wait(&server.removal());
    manager.stopping();
    server.stop()?;
    Ok(signal)
}

/// Runs a proxy until a stop signal.
fn run_proxy(command: &proxy::Command) -> Result<ExitCode> {
    let mut signals = StopSignals::listen().context("cannot listen for signals")?;
    let (level, outputs) = (command.log_level().to_owned(), vec![server::LogOutput::Stderr]);
    server::start_log(&Logging { level, format: server::LogFormat::Json, outputs, rotation: None })
        .map_err(anyhow::Error::msg)?;
    server::raise_descriptor_limit();
    let loops = server::program::default_loops(CoreCount::from_environment());
    let proxy = command.start(loops, &|| signals.end_startup())?;
    let manager = ServiceManager::from_environment(|name| std::env::var_os(name));
    manager.ready();
    let signal = signals.next();
    manager.stopping();
    proxy.stop();
    Ok(signal.map_or(ExitCode::SUCCESS, exit_by))
}

/// Dies by the signal, so that the shell sees it, as with etcd.
fn exit_by(signal: i32) -> ExitCode {
    if !is_init() {
        let _ = signal_hook::low_level::emulate_default_handler(signal);
    }
    ExitCode::SUCCESS
}

/// SIGINT and SIGTERM. A signal during startup, or a second signal, exits immediately. That is safe because all
/// acknowledged writes are on disk.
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
            // Registered after the conditional handler, so the first signal only sets the flag.
            flag::register(signal, Arc::clone(&exit_immediately))?;
        }
        Ok(StopSignals { exit_immediately, signals: Signals::new([SIGINT, SIGTERM])? })
    }

    /// Makes the next signal start a graceful shutdown. Call it before announcing readiness.
    fn end_startup(&self) {
        self.exit_immediately.store(false, Ordering::SeqCst);
    }

    /// Waits for the signal that starts a graceful shutdown. `None` if the member is removed first.
    fn wait(&mut self, removal: &Removal) -> Option<i32> {
        let waiting = self.signals.handle();
        removal.on_removed(move || waiting.close());
        let signal = self.next();
        if signal.is_none() {
            removal.wait();
        }
        signal
    }

    fn next(&mut self) -> Option<i32> {
        let signal = self.signals.forever().next()?;
        let name = if signal == SIGINT { "interrupt" } else { "terminated" };
        info!(signal = name, "received signal; shutting down");
        Some(signal)
    }
}

/// PID 1 of a container has no default signal actions, so it must exit by itself.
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
        other => report(&ConfigError::new(other.to_string())),
    }
}

fn report(error: &ConfigError) -> ExitCode {
    // If logging has not started, its own settings are the error.
    server::start_default_log();
    error!(error = error.to_string(), "failed to verify flags");
    ExitCode::from(error.exit_code())
}

/// Writes to standard output, and ignores a closed pipe.
fn print(text: &str) {
    let _ = writeln!(io::stdout().lock(), "{}", text.trim_end());
}

/// Writes to standard error. A failure cannot be reported.
fn print_error(text: &str) {
    let _ = writeln!(io::stderr().lock(), "{text}");
}
