//! The environment that the harnesses give a program. No program here has an object store, so none asks for keys.

use std::process::Command;
use std::{env, fs};

use cluster_tests::Plan;
use harness::test_support::{Server, TestCommand, cores, env_wrapper, wrapped};

const HARNESS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/harness");

fn check_variables(text: &str) {
    let value =
        |name: &str| text.split(['\0', '\n']).find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    for name in ["AWS_METADATA_ENDPOINT", "AZURE_MSI_ENDPOINT", "IDENTITY_ENDPOINT"] {
        assert_eq!(value(name), Some("http://127.0.0.1:1"), "{name}");
    }
    for name in ["GCE_METADATA_HOST", "GCE_METADATA_IP"] {
        assert_eq!(value(name), Some("127.0.0.1:1"), "{name}");
    }
    assert_eq!(value("GOMAXPROCS"), Some(&*cores().to_string()));
}

fn check_output(command: &mut Command) {
    check_variables(&String::from_utf8_lossy(&command.output().unwrap().stdout));
}

/// A command without any variable that a harness of scripts must set.
fn script(words: &[&str]) -> Command {
    let kept =
        ["PATH", "GRAVEN_TEST_CORES"].map(|name| env::var(name).map(|value| format!("{name}={value}")));
    let mut command = Command::for_test("env");
    command.arg("-i").args(kept.into_iter().flatten()).args(words).current_dir(HARNESS);
    command
}

#[tokio::test]
async fn members_have_the_variables_and_run_in_the_mode_for_many_cores() {
    let (server, cluster) = (Server::start(&[]).unwrap(), Plan::of(1).start().await.unwrap());
    let has_few = env::var_os("GRAVEN_TEST_CORES").is_some() && cores() < 4;
    let mode = if has_few { "few-cores" } else { "many-cores" };
    for (pid, log) in [(server.pid(), server.log()), (cluster[0].pid().unwrap(), cluster[0].log())] {
        check_variables(&String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/environ")).unwrap()));
        assert!(log.contains(&format!(r#""write-mode":"{mode}""#)), "{log}");
    }
}

#[test]
fn commands_have_the_variables_also_after_a_reset() {
    check_output(&mut Command::for_test("env"));
    check_output(Command::for_test("env").env_reset());
    check_output(&mut wrapped(&env_wrapper(["A=b"]), &Command::for_test("env")));
}

#[test]
fn shell_scripts_set_the_variables() {
    check_output(&mut script(&["bash", "-euc", "source ./environment.sh; env"]));
}

#[test]
fn python_scripts_set_the_variables() {
    if Command::new("python3").arg("--version").output().is_err() {
        return harness::test_size::skip("python3 is not installed");
    }
    check_output(&mut script(&[
        "PYTHONPATH=python",
        "python3",
        "-Bc",
        "import graven_harness, os; os.system('env')",
    ]));
}
