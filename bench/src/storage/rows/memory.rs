//! Anonymous memory of the real server.

use std::path::Path;
use std::process::Command;
use std::rc::Rc;

use super::{Kind, Space};
use crate::client::Target;
use crate::error::{Error, Result};
use crate::process::usage_of_all;
use crate::server::{Cluster, Heir, Seat, Server};
use crate::storage::Bench;
use crate::storage::report::{Row, Spec};
use crate::storage::rounds::{Repeat, Rows, skipped};
use crate::{load, put_load};
use measure::{Progress, Scratch, Stop};

pub(super) const KIND: Kind = Kind {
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
/// The quota of etcd's default would not hold a million keys with their history.
const QUOTA: &str = "8589934592";

const SPECS: [Spec; 3] = [
    Spec::at_most("anonymous memory, idle", "MB", 60.0),
    Spec::shown("anonymous memory when the last put is answered", "MB"),
    Spec::shown("puts/s of the load", "1/s"),
];

fn run(kind: &Kind, bench: &mut Bench) -> Result<Row> {
    let Some(program) = bench.arguments.server.clone() else {
        return Ok(skipped(kind.name, kind.title, "no server given: --server PATH names a graven program"));
    };
    let scratch = bench.dir.fresh(kind.name)?;
    let (keys, idle) = (bench.sizes.million, bench.sizes.idle);
    let mut rows = Rows::begin(bench, SPECS)?;
    rows.measure(1, Repeat::No, |bench| {
        let server = start(&program, Scratch::create(scratch.path().join("server"))?, &bench.stop)?;
        let memory = || usage_of_all(&server.processes()).rss_anon_bytes as f64 / 1e6;
        let per_second = fill(&server, keys, &bench.stop)?;
        let loaded = memory();
        bench.stop.sleep(idle)?;
        Ok([memory(), loaded, per_second])
    })?;
    Ok(rows.end(
        kind.name,
        kind.title,
        format!("{keys} puts by {CALLERS} gRPC callers, then {idle:?} without requests, longer than a checkpoint's interval"),
    ))
}

fn start(program: &Path, dir: Scratch, stop: &Stop) -> Result<Cluster> {
    let seat = &Seat::free(1)?[0];
    let mut command = Command::new(program);
    command.args(seat.flags(dir.path())).args(["--quota-backend-bytes", QUOTA]);
    let flag = format!("--server {}", program.display());
    let server = Server::spawn(
        command,
        &flag,
        "graven",
        Target::local(seat.client, None),
        dir,
        &Rc::new(Heir::start()?),
    )?;
    Cluster::form(vec![server], stop)
}

/// Puts every key once; returns how many a second.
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
    match found.complaint().or_else(|| Some(found.results.failures.first()?.what.clone())) {
        Some(complaint) => Err(Error::Wrong(format!("a put: {complaint}"))),
        None => Ok(found.results.per_second),
    }
}
