//! One exact key, exclusions, and the values and compacted revisions in `changes`.

use super::*;
use crate::backup::{BackupStore, wait_for_metric};

#[test]
fn an_exact_key_leaves_its_neighbors_alone() {
    let cluster = Fixture::start(&[]);
    for line in ["put shop a", "put shop-staging old", "del shop", "put shop-staging new", "put shop/new b"] {
        cluster.ctl(line);
    }
    assert_eq!(cluster.ctl("changes shop --exact --since 0 -w json").lines().count(), 2);
    cluster.expect("undo --key shop --to-revision 3 --yes", 128, &["TLS", "--exact"]);
    assert_eq!(paste(&cluster.ctl("undo shop --exact --to-revision 3")).1, 0);
    assert_eq!(cluster.ctl("get shop --prefix --print-value-only"), "a\nnew\nb\n");
}

#[test]
fn an_undo_waits_for_the_rates_of_a_limit() {
    let cluster = Fixture::start(&[]);
    for line in ["put /a 1", "put /b 2", "put /c 3", "del / --prefix", "limit set / --writes 2 --yes"] {
        cluster.ctl(line);
    }
    assert_eq!(paste(&cluster.ctl("undo / --to-revision 4")).1, 0);
    assert_eq!(cluster.ctl("get / --prefix --print-value-only"), "1\n2\n3\n");
}

#[test]
fn changes_are_the_same_from_the_backup_and_show_objects_on_request() {
    let store = BackupStore::new();
    let (cluster, flags) = (Fixture::of(store.member(&[])), store.flags().join(" "));
    cluster.ctl(r#"put /a/object {"apiVersion":"v1","kind":"Widget","spec":{"replicas":7}}"#);
    for line in
        ["put /a/bytes \x1b[2J", "put /b outside", "del /a/ --prefix", "put /a/last 1", "put /a/last 2"]
    {
        cluster.ctl(line);
    }
    let list = |flags: &str| -> Vec<_> {
        let text = cluster.ctl(&format!("changes /a/ --decode -w json {flags}"));
        let lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        lines
            .map(|line| ["revision", "change", "key", "object", "value"].map(|name| line[name].clone()))
            .collect()
    };
    let expected = list("--since 0");
    wait_for_metric(&cluster.server, "revision", 7);
    cluster.ctl("compaction 6");
    assert_eq!(list(&format!("--since 1h {flags}")), expected);
    assert_eq!(list(&format!("--since 3 {flags}")), expected[2..]);
    let line = format!("changes /a/ --since 0 --decode {flags}");
    cluster.expect(&line, 0, &["\n    spec:\n      replicas: 7\n", "\n    \\x1b[2J\n"]);
    Fixture::start(&[]).expect(&line, 1, &["no readable history of this cluster"]);
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn exclusions_end_at_a_slash_unless_they_have_a_star() {
        let cluster = Fixture::start(&[]);
        for key in ["/a", "/a/1", "/ab", "/b,c", "/c", "/cd"] {
            cluster.ctl(&format!("put {key} value"));
        }
        for (flags, message) in [
            ("--exclude a", "not below"),
            ("--exclude=", "empty"),
            ("--exclude /a,/aa", "/aa matches no key"),
            ("--pause 1s", "needs --namespace"),
        ] {
            cluster.expect(&format!("undo / --to-revision 1 --yes {flags}"), 128, &[message]);
        }
        let plan =
            cluster.expect("undo / --to-revision 1 --exclude /a,/c* --exclude \"/b,c\"", 0, &["5 excluded"]);
        cluster.ctl("put /a/1 later");
        assert_eq!(paste(&plan).1, 0);
        assert_eq!(Vec::from_iter(cluster.keys(0).into_keys()), ["/a", "/a/1", "/b,c", "/c", "/cd"]);

        let plan = cluster.expect("undo /c --to-revision 1 --exclude /cd", 0, &["1 excluded"]);
        cluster.ctl("del /cd");
        assert_eq!(paste(&plan).1, 0, "the excluded key has gone since the plan");
    }
}
