//! `graven-bench cluster`: runs a local cluster for experiments until Ctrl-C.

use std::ffi::OsString;
use std::path::{self, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

use clap::Args;

use crate::client::Target;
use crate::error::{Error, Result};
use crate::measure::{DirOwner, Reserve, ScratchDir, SpaceGuard, SpaceNeed, Stop, WorkDir, note, print_line};
use crate::server::{Cluster, MemberAddresses, Server, find_program};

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

/// Prints the endpoints on one line when all members are ready. The directories and ports of members that exit stay
/// until Ctrl-C.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let stop = Stop::listen()?;
    // The command that restarts a member must work in another directory.
    let parent = path::absolute(&arguments.dir).map_err(Error::io("use", &arguments.dir))?;
    let dir = WorkDir::create(&parent, DIR_OWNER)?;
    // The members take as much as their clients put, and they handle a full directory themselves.
    let guard = SpaceGuard::new(&arguments.dir, Reserve::Small);
    guard.check(SpaceNeed::overwrites(1, 1), "free some space, or choose another --dir")?;
    let place = |addresses: MemberAddresses| Ok((Rc::new(dir.scratch_dir(&addresses.name)?), addresses));
    let places =
        MemberAddresses::reserve(arguments.members)?.into_iter().map(place).collect::<Result<Vec<_>>>()?;
    let mut cluster = start(arguments, &places, &stop)?;
    for member in &cluster.members {
        note(format_args!("{}: {}, process {}", member.name, member.target.name(0), member.pid()));
    }
    note(format_args!("Ctrl-C stops the members and removes {}", dir.path().display()));
    print_line(cluster.members.iter().map(|member| member.target.name(0)).collect::<Vec<_>>().join(","));
    while stop.sleep(POLL_INTERVAL).is_ok() {
        guard.ensure_images_can_grow(0)?;
        cluster.members.retain_mut(|member| {
            let Some(exit) = member.ended() else { return true };
            note(format_args!("{} exited with {exit}", member.name));
            note("Its directory stays until Ctrl-C, which does not stop a member that you start. To restart it:");
            note(format_args!("  {}", member.command_line()));
            false
        });
    }
    Ok(())
}

fn start(
    arguments: &Arguments,
    places: &[(Rc<ScratchDir>, MemberAddresses)],
    stop: &Stop,
) -> Result<Cluster> {
    let programs =
        if arguments.server.is_empty() { &[find_program("graven")][..] } else { &arguments.server };
    let mut members = Vec::new();
    for ((member_dir, addresses), program) in places.iter().zip(programs.iter().cycle()) {
        // A bare name is looked up on the PATH.
        let absolute = path::absolute(program).ok().filter(|_| program.components().count() > 1);
        let mut command = Command::new(absolute.as_ref().unwrap_or(program));
        command.args(addresses.flags(member_dir.path())).args(&arguments.flags);
        let flag = format!("--server {}", program.display());
        let target = Target::local(addresses.client, None);
        members.push(Server::spawn(command, &flag, &addresses.name, target, Rc::clone(member_dir))?);
    }
    Cluster::form(members, stop)
}
