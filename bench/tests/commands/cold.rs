//! `cold`, against a real member.

use harness::test_support::Server;

use crate::{command, text};

#[test]
fn fills_the_server_and_measures_every_load() {
    let member = Server::start(&[]).unwrap();
    let arguments = ["cold", "--key-space=600", "--value-size=100", "--duration=50ms", "--rounds=1"];
    let output = command(&arguments).args(["--endpoints", &member.endpoint()]).output().unwrap();
    let table = text(&output.stdout);
    let has_rows = ["pages of 500", "32 random gets", "32 random puts"].iter().all(|row| table.contains(row));
    assert!(output.status.success() && has_rows, "{output:?}");
}
