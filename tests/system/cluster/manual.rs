//! Runs the shell session of docs/MACHINES.md, with only its ports replaced.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Reaper, within};
use test_support::{Port, TIMEOUT, binary};

const PAGE: &str = include_str!("../../../docs/MACHINES.md");

/// An upper bound of the member numbers in that session.
const MEMBERS: usize = 7;

#[tokio::test]
async fn the_manual_creates_changes_and_recovers_a_cluster() -> Result<()> {
    run(PAGE.split_once("\n## Migrate from etcd").context("the heading is gone")?.0, None).await
}

#[tokio::test]
#[ignore = "needs etcd: a step of tests/compat/run"]
async fn the_manual_migrates_from_etcd_and_back() -> Result<()> {
    run(PAGE, Some(&super::bootstrap::etcd()?)).await
}

async fn run(page: &str, etcd: Option<&Path>) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let programs = ["graven", "gravenctl", "gravenutl"].map(|name| (name, binary(name)));
    for (name, program) in programs.into_iter().chain(etcd.map(|etcd| ("etcd", etcd.to_owned()))) {
        symlink(program.canonicalize()?, dir.path().join(name))?;
    }
    let ports = (0..2 * MEMBERS).map(|_| Port::reserve()).collect::<Result<Vec<_>, _>>()?;
    let log = File::create(dir.path().join("session.log"))?;
    let mut shell = Command::new("bash");
    shell.args(["-euxo", "pipefail", "-c", &script(page, &ports)?]).current_dir(&dir).env_clear();
    shell.env("PATH", format!("{}:{}", dir.path().display(), std::env::var("PATH")?));
    // No change may time out on a busy machine: if it took effect anyway, every retry would be rejected.
    shell.envs([("ETCD_ELECTION_TIMEOUT", "3000"), ("ETCDCTL_COMMAND_TIMEOUT", "30s")]);
    shell.env("ETCD_DISK_STALL_WARNING", "0");
    let reaper = Reaper::start()?;
    let mut shell =
        reaper.adopt(&mut shell).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
    let exited = within(5 * TIMEOUT, "the session ends", async || shell.try_wait()?.context("not yet")).await;
    ensure!(exited.as_ref().is_ok_and(|status| status.success()), "{exited:?}\n{}", log_tails(dir.path())?);
    Ok(())
}

fn script(page: &str, ports: &[Port]) -> Result<String> {
    let mut script: String =
        page.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next()).collect();
    for (fixed, first) in [("$((23790 + $1))", 0), ("$((23800 + $1))", MEMBERS)] {
        ensure!(script.contains(fixed), "the page has other ports than {fixed}");
        script = script.replace(fixed, &format!("${{ports[{first} + $1]}}"));
    }
    let ports: Vec<_> = ports.iter().map(|port| port.address().port().to_string()).collect();
    Ok(format!("ports=({})\n{script}", ports.join(" ")))
}

fn log_tails(dir: &Path) -> Result<String> {
    let mut shown = String::new();
    for path in fs::read_dir(dir)?.flatten().map(|entry| entry.path()) {
        if path.extension().is_some_and(|extension| extension == "log") {
            let log = fs::read_to_string(&path)?;
            let lines: Vec<_> = log.lines().collect();
            shown +=
                &format!("--- {}\n{}\n", path.display(), lines[lines.len().saturating_sub(20)..].join("\n"));
        }
    }
    Ok(shown)
}
