//! `graven-bench cluster`: runs a local cluster for experiments until Ctrl-C.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

use clap::Args;

use crate::client::Target;
use crate::error::{Error, Result};
use crate::measure::{DirOwner, Reserve, SpaceGuard, SpaceNeed, Stop, WorkDir, note, print_line};
use crate::server::{Cluster, MemberAddresses, Reaper, Server, find_program};

const DIR_OWNER: DirOwner = DirOwner { program: "graven-bench", option: "another --dir" };

/// How often the loop checks for members that have exited.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// `graven-bench cluster`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// The number of members.
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    members: u8,
    /// The server binary, Graven or etcd. Several are assigned round-robin. [default: graven, next to this binary or on
    /// the PATH]
    #[arg(long, value_name = "PROGRAM")]
    server: Vec<PathBuf>,
    /// The data goes in a subdirectory of this directory, which is removed at the end.
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Additional flags for every member.
    #[arg(last = true, value_name = "FLAG")]
    flags: Vec<OsString>,
}

/// Prints the endpoints on one line when all members are ready. The cluster keeps running if some members are killed.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let stop = Stop::listen()?;
    let dir = WorkDir::create(&arguments.dir, DIR_OWNER)?;
    // The members take as much as their clients put, and they handle a full directory themselves.
    let guard = SpaceGuard::new(&arguments.dir, Reserve::Small);
    guard.check(SpaceNeed::overwrites(1, 1), "free some space, or choose another --dir")?;
    let mut cluster = start(arguments, &dir, &stop)?;
    for member in &cluster.members {
        note(format_args!("{}: {}, process {}", member.name, member.target.name(0), member.pid()));
    }
    note(format_args!("Ctrl-C stops the members and removes {}", dir.path().display()));
    print_line(cluster.members.iter().map(|member| member.target.name(0)).collect::<Vec<_>>().join(","));
    while stop.sleep(POLL_INTERVAL).is_ok() {
        guard.ensure_images_can_grow(0)?;
        cluster.members.retain_mut(|member| {
            member.ended().inspect(|exit| note(format_args!("{} exited with {exit}", member.name))).is_none()
        });
        if cluster.members.is_empty() {
            return Err(Error::ServerLost("all members have exited".to_owned()));
        }
    }
    Ok(())
}

fn start(arguments: &Arguments, dir: &WorkDir, stop: &Stop) -> Result<Cluster> {
    let reaper = Rc::new(Reaper::start()?);
    let programs =
        if arguments.server.is_empty() { &[find_program("graven")][..] } else { &arguments.server };
    let mut members = Vec::new();
    let reserved = MemberAddresses::reserve(arguments.members)?;
    for (addresses, program) in reserved.iter().zip(programs.iter().cycle()) {
        let member_dir = dir.scratch_dir(&addresses.name)?;
        let mut command = Command::new(program);
        command.args(addresses.flags(member_dir.path())).args(&arguments.flags);
        let flag = format!("--server {}", program.display());
        let target = Target::local(addresses.client, None);
        members.push(Server::spawn(command, &flag, &addresses.name, target, member_dir, &reaper)?);
    }
    Cluster::form(members, stop)
}
