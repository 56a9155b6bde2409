//! `graven-bench cluster`: members on this machine to try things on, until Ctrl-C.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

use clap::Args;
use measure::{Maker, Stop, WorkDir};

use crate::client::Target;
use crate::error::{Error, Result};
use crate::server::{Cluster, Heir, Seat, Server};
use crate::terminal::{note, say};

const MAKER: Maker = Maker { program: "graven-bench", option: "another --dir" };

/// How often it is seen to who still runs.
const LOOK: Duration = Duration::from_millis(200);

/// `graven-bench cluster`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// How many members.
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    members: u8,
    /// What they run: Graven or etcd; several are taken in turn. [default: graven, beside this program or on the PATH]
    #[arg(long, value_name = "PROGRAM")]
    server: Vec<PathBuf>,
    /// Their data lies in a folder below this one, which is removed at the end.
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// More flags for every member.
    #[arg(last = true, value_name = "FLAG")]
    flags: Vec<OsString>,
}

/// Prints the endpoints as one line when all members answer. The cluster outlives members that somebody kills.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let stop = Stop::listen()?;
    let dir = WorkDir::create(&arguments.dir, MAKER)?;
    let mut cluster = start(arguments, &dir, &stop)?;
    for member in &cluster.members {
        note(format_args!("{}: {}, process {}", member.name, member.target.name(0), member.pid()));
    }
    note(format_args!("Ctrl-C ends them and removes {}", dir.path().display()));
    say(cluster.members.iter().map(|member| member.target.name(0)).collect::<Vec<_>>().join(","));
    while stop.sleep(LOOK).is_ok() {
        cluster.members.retain_mut(|member| {
            member.ended().inspect(|how| note(format_args!("{} ended with {how}", member.name))).is_none()
        });
        if cluster.members.is_empty() {
            return Err(Error::Died("all members have ended".to_owned()));
        }
    }
    Ok(())
}

fn start(arguments: &Arguments, dir: &WorkDir, stop: &Stop) -> Result<Cluster> {
    let heir = Rc::new(Heir::start()?);
    let programs = if arguments.server.is_empty() { &[graven()][..] } else { &arguments.server };
    let mut members = Vec::new();
    for (seat, program) in Seat::free(arguments.members)?.iter().zip(programs.iter().cycle()) {
        let folder = dir.fresh(&seat.name)?;
        let mut command = Command::new(program);
        command.args(seat.flags(folder.path())).args(&arguments.flags);
        let flag = format!("--server {}", program.display());
        members.push(Server::spawn(
            command,
            &flag,
            &seat.name,
            Target::local(seat.client, None),
            folder,
            &heir,
        )?);
    }
    Cluster::form(members, stop)
}

fn graven() -> PathBuf {
    let beside = std::env::current_exe().map(|own| own.with_file_name("graven"));
    beside.ok().filter(|path| path.exists()).unwrap_or_else(|| "graven".into())
}
