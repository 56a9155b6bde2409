//! The `watch` command: prints events and may run a command for each. With `-i`, each input line adds a watcher.

use std::os::unix::ffi::OsStringExt;

use api::etcdserverpb as pb;
use api::mvccpb::Event;
use base::text::quote;
use tokio::sync::mpsc;

use super::child;
use super::input::{self, Lines, split_words};
use super::watch_arguments::{
    BAD_NUMBER, EnvironmentKeys, WatchArgs, from_command_line, from_interactive_line,
};
use super::watch_stream::{WatchStream, WatchUpdate};
use crate::cli::{Code, Command, Exit, Flag, Flags, Invocation, Kind, Mode, switch, write_err, write_line};
use crate::ctl::print::Output;
use crate::ctl::range::{Extent, bounds};
use crate::ctl::session::Session;

pub(super) static WATCH: Command = Command {
    usage: "watch [options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
    short: "Watches events stream on keys or prefixes",
    flags: &[
        Flag::with_short("interactive", 'i', Kind::Bool(false), "Interactive mode"),
        switch("prefix", "Watch on a prefix if prefix is set"),
        Flag::new("rev", Kind::Int(0), "Revision to start watching"),
        switch("prev-kv", "get the previous key-value pair before the event happens"),
        switch("progress-notify", "get periodic watch progress notification from server"),
    ],
    ..Command::running(run)
};

fn run(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let variable = |name| std::env::var_os(name).unwrap_or_default().into_vec();
    let environment = EnvironmentKeys {
        key: variable("ETCDCTL_WATCH_KEY"),
        range_end: variable("ETCDCTL_WATCH_RANGE_END"),
    };
    if environment.key.is_empty() && !environment.range_end.is_empty() {
        let end = quote(&environment.range_end);
        return Err(Exit::bad_args(format!(
            "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={end}"
        )));
    }
    let mode = invocation.mode();
    if invocation.flags.bool("interactive") {
        let session = Session::open(&mut invocation)?;
        input::prompt_at_terminal(
            mode,
            "lines: `watch KEY` adds a watch, `progress` requests the revision, Ctrl-D exits",
        );
        return session.run(interactive(&session, &environment, mode));
    }
    let words = from_command_line(invocation.raw, &invocation.args, &environment)?;
    let session = Session::open(&mut invocation)?;
    let request = create_request(&invocation.flags, &words.keys, mode).map_err(Exit::bad_args)?;
    let mut stream = WatchStream::new(&session.client).needing_leader();
    stream.watch(request);
    loop {
        for update in session.run(stream.next()) {
            show(&session, &update, &words.command)?;
            if update.end.is_some() {
                return Err(Exit::new(Code::Interrupted, "watch is canceled by the server"));
            }
        }
    }
}

/// Runs until the end of stdin.
async fn interactive(session: &Session, environment: &EnvironmentKeys, mode: Mode) -> Result<(), Exit> {
    let mut stream = WatchStream::new(&session.client).needing_leader();
    let mut commands: Vec<Vec<Vec<u8>>> = Vec::new();
    let mut lines = read_lines(mode)?;
    loop {
        tokio::select! {
            biased;
            updates = stream.next() => show_all(session, &updates, &commands)?,
            line = lines.recv() => {
                let line = line.unwrap_or_else(|| Err("EOF".to_owned())).map_err(|why| {
                    Exit::new(Code::InvalidInput, format!("error reading watch request line: {why}"))
                })?;
                match parse_line(&line, environment, mode)? {
                    InputCommand::Watch(request, command) => {
                        let id = stream.watch(request);
                        commands.push(command);
                        while !stream.is_acknowledged(id) {
                            show_all(session, &stream.next().await, &commands)?;
                        }
                    }
                    InputCommand::Progress => stream.request_progress(),
                    InputCommand::None => {}
                }
            }
        }
    }
}

/// Reads on a separate thread, because stdin cannot be polled.
fn read_lines(mode: Mode) -> Result<mpsc::Receiver<Result<Vec<u8>, String>>, Exit> {
    let (sender, receiver) = mpsc::channel(1);
    let mut lines = Lines::open(mode)?;
    std::thread::spawn(move || {
        while let Some(line) = lines.next().map_err(|error| error.to_string()).transpose() {
            let is_error = line.is_err();
            if sender.blocking_send(line).is_err() || is_error {
                return;
            }
        }
    });
    Ok(receiver)
}

enum InputCommand {
    Watch(pb::WatchCreateRequest, Vec<Vec<u8>>),
    Progress,
    /// The line was invalid, and the error has been printed.
    None,
}

fn parse_line(line: &[u8], environment: &EnvironmentKeys, mode: Mode) -> Result<InputCommand, Exit> {
    let shown = String::from_utf8_lossy(line);
    let words = split_words(line).ok_or_else(|| Exit::new(Code::InvalidInput, "invalid syntax"))?;
    let error = match words.first().map(Vec::as_slice) {
        None => format!("Invalid command: {shown} (watch and progress supported)\n"),
        Some(b"watch") if words.len() < 2 && environment.key.is_empty() => {
            format!("Invalid command {shown} (command type or key is not provided)\n")
        }
        Some(b"watch") => {
            let mut flags = Flags::new(WATCH.flags);
            let WatchArgs { keys, command } = from_interactive_line(&words, environment, &mut flags)?;
            match create_request(&flags, &keys, mode) {
                Ok(request) => return Ok(InputCommand::Watch(request, command)),
                Err(why) => format!("Invalid command {shown} ({why})\n"),
            }
        }
        Some(b"progress") => return Ok(InputCommand::Progress),
        Some(_) => format!("Invalid command {shown} (only support watch)\n"),
    };
    write_err(&error);
    Ok(InputCommand::None)
}

/// Parses a line without executing it.
#[cfg(feature = "testing")]
pub(super) fn read(line: &[u8]) {
    let mut flags = Flags::new(WATCH.flags);
    let Some(words) = split_words(line).filter(|words| words.len() > 1) else { return };
    if let Ok(words) = from_interactive_line(&words, &EnvironmentKeys::default(), &mut flags) {
        let _ = create_request(&flags, &words.keys, Mode::Native);
    }
}

/// etcdctl ignores keys after the second.
fn create_request(
    flags: &Flags,
    keys: &[Vec<u8>],
    mode: Mode,
) -> Result<pb::WatchCreateRequest, &'static str> {
    let prefix = flags.bool("prefix");
    let (key, extent) = match keys {
        [] => return Err(BAD_NUMBER),
        [_, _, _, ..] if mode == Mode::Native => return Err(BAD_NUMBER),
        [_, _] if prefix => return Err("`range_end` and `--prefix` are mutually exclusive"),
        [key, end] => (key, Extent::Until(end)),
        [key, ..] if prefix => (key, Extent::Prefix),
        [key, ..] => (key, Extent::One),
    };
    let (key, range_end) = bounds(key, extent);
    Ok(pb::WatchCreateRequest {
        key,
        range_end,
        start_revision: flags.int("rev"),
        progress_notify: flags.bool("progress-notify"),
        prev_kv: flags.bool("prev-kv"),
        ..Default::default()
    })
}

/// `commands` has an entry for each watcher.
fn show_all(session: &Session, updates: &[WatchUpdate], commands: &[Vec<Vec<u8>>]) -> Result<(), Exit> {
    updates.iter().try_for_each(|update| show(session, update, &commands[update.watcher]))
}

fn show(session: &Session, update: &WatchUpdate, command: &[Vec<u8>]) -> Result<(), Exit> {
    if let Some(why) = &update.end {
        write_err(&format!("watch was canceled ({why})\n"));
    }
    let response = &update.response;
    let (revision, events) = (response.header.unwrap_or_default().revision, &response.events);
    if events.is_empty() && !response.canceled && response.compact_revision == 0 && revision != 0 {
        write_line(format!("progress notify: {revision}"));
    }
    session.print(&Output::Watch(response.clone()))?;
    if !command.is_empty() {
        events.iter().try_for_each(|event| execute(command, event, revision))?;
    }
    Ok(())
}

/// Runs the user's command for one event and waits for it.
fn execute(command: &[Vec<u8>], event: &Event, revision: i64) -> Result<(), Exit> {
    let kv = event.kv.clone().unwrap_or_default();
    let status = child::command(command)
        .env("ETCD_WATCH_REVISION", revision.to_string())
        .env("ETCD_WATCH_EVENT_TYPE", quote(event.r#type().as_str_name().as_bytes()))
        .env("ETCD_WATCH_KEY", quote(&kv.key))
        .env("ETCD_WATCH_VALUE", quote(&kv.value))
        .stdin(std::process::Stdio::null())
        .status();
    let failure = status.map_or_else(|error| Some(child::spawn_error(&command[0], &error)), child::failure);
    let Some(why) = failure else { return Ok(()) };
    let words: Vec<_> = command.iter().map(|word| quote(word)).collect();
    write_err(&format!("command [{}] error ({why})\n", words.join(" ")));
    Err(Exit::silent(Code::Error))
}
