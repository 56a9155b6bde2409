//! The command of a plan works only on the cluster of that plan.

use super::*;

/// Writes `value`, replaces it by a mistake, and returns the plan's command without its endpoints.
fn plan_after_a_mistake(cluster: &Fixture, value: &str) -> String {
    cluster.fill("/a/", 0..2, value);
    cluster.ctl("del /a/ --prefix");
    let plan = cluster.ctl("undo /a/ --to-revision 2");
    let words = plan.lines().last().unwrap().split_whitespace().skip(1);
    let is_global = |word: &&str| word.starts_with("--endpoints") || word.contains("-timeout");
    words.filter(|word| !is_global(word)).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_command_is_rejected_by_a_cluster_with_another_id_or_other_members() {
    // These flags determine the IDs of the cluster and the member. The peer URL is never dialed.
    let start = |token: &str, client: &str| {
        Fixture::start(&[
            "--name=m",
            "--initial-advertise-peer-urls=http://127.0.0.1:0",
            "--initial-cluster=m=http://127.0.0.1:0",
            &format!("--initial-cluster-token={token}"),
            &format!("--advertise-client-urls=http://{client}:0"),
        ])
    };
    let staging = start("one", "127.0.0.1");
    let command = plan_after_a_mistake(&staging, "value");
    for (other, value, difference) in [
        (start("two", "127.0.0.1"), "value", "has the ID"),
        (start("one", "127.0.0.2"), "value", "other members"),
        (start("one", "127.0.0.1"), "another value", "other keys"),
    ] {
        plan_after_a_mistake(&other, value);
        other.expect(&command, 1, &["for another cluster", &other.server.endpoint(), difference]);
        assert_eq!(other.revision(), 3);
    }
    staging.expect(&command, 0, &["2 created"]);
    staging.expect(&command, 0, &["nothing to write"]);
    staging.expect("undo /a/ --to-revision 2 --expect-cluster staging", 128, &["hexadecimal"]);
}
