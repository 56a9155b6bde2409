//! Anonymous memory of the real server.

use std::path::Path;
use std::process::Command;
use std::rc::Rc;

use super::{RowKind, Space};
use crate::client::Target;
use crate::error::{Error, Result};
use crate::measure::{Progress, ScratchDir, Stop};
use crate::process::usage_of_all;
use crate::server::{Cluster, MemberAddresses, Reaper, Server};
use crate::storage::report::{Row, Spec};
use crate::storage::{Bench, Repeat, measure, skipped};
use crate::{load, put_load};

pub(super) const KIND: RowKind = RowKind {
    name: "memory",
    title: "anonymous memory of the server, 1 M keys (48 B, 256 B values), idle after a checkpoint",
    minutes: 3.0,
    space: |sizes| Space {
        written: 3 * sizes.million * 400 + (1 << 30),
        at_once: 2 * sizes.million * 400 + (1 << 30),
    },
    run,
};

const CALLERS: &str = "64";
/// etcd's default quota is too small for a million keys with their history.
const QUOTA: &str = "8589934592";

const SPECS: [Spec; 3] = [
    Spec::at_most("anonymous memory, idle", "MB", 60.0),
    Spec::shown("anonymous memory after the last put", "MB"),
    Spec::shown("puts/s of the load", "1/s"),
];

fn run(kind: &RowKind, bench: &mut Bench) -> Result<Row> {
    let Some(program) = bench.arguments.server.clone() else {
        return Ok(skipped(kind, "no server given: pass a graven binary with --server PATH"));
    };
    let scratch = bench.dir.scratch_dir(kind.name)?;
    let (keys, idle) = (bench.sizes.million, bench.sizes.idle);
    let row = measure(kind, bench, SPECS, 1, Repeat::No, |bench| {
        let server = start(&program, ScratchDir::create(scratch.path().join("server"))?, &bench.stop)?;
        let memory = || usage_of_all(&server.processes()).rss_anon_bytes as f64 / 1e6;
        let per_second = fill(&server, keys, &bench.stop)?;
        let loaded = memory();
        bench.stop.sleep(idle)?;
        Ok([memory(), loaded, per_second])
    })?;
    let conditions = format!(
        "{keys} puts by {CALLERS} gRPC callers, then {idle:?} without requests, longer than a checkpoint's interval"
    );
    Ok(Row { conditions, ..row })
}

fn start(program: &Path, dir: ScratchDir, stop: &Stop) -> Result<Cluster> {
    let addresses = &MemberAddresses::reserve(1)?[0];
    let mut command = Command::new(program);
    command.args(addresses.flags(dir.path())).args(["--quota-backend-bytes", QUOTA]);
    let flag = format!("--server {}", program.display());
    let target = Target::local(addresses.client, None);
    let server = Server::spawn(command, &flag, "graven", target, dir, &Rc::new(Reaper::start()?))?;
    Cluster::form(vec![server], stop)
}

/// Puts every key once, and returns the puts per second.
fn fill(server: &Cluster, keys: u64, stop: &Stop) -> Result<f64> {
    let (endpoint, keys) = (server.first().target.name(0), keys.to_string());
    let plan = put_load::plan(
        &[
            &["--endpoints", &endpoint, "--clients", CALLERS, "--warm-up", "0", "--total", &keys][..],
            &[
                "--key-space",
                &keys,
                "--keys",
                "kubernetes",
                "--distribution",
                "sequential",
                "--value-size",
                "256",
            ],
        ]
        .concat(),
    )?;
    let found = load::measure(&plan, stop, &mut Progress::silent())?;
    stop.check()?;
    match found.error_text().or_else(|| Some(found.results.failures.first()?.what.clone())) {
        Some(error_text) => Err(Error::Wrong(format!("a put failed: {error_text}"))),
        None => Ok(found.results.per_second),
    }
}
