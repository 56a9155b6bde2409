//! Times in place of revisions.

use harness::test_support::TestCommand;

use super::*;

/// The time bounds of a revision, once the member knows both.
fn bounds(cluster: &Fixture, revision: i64) -> [String; 2] {
    let known = harness::test_support::poll(|| {
        let text = cluster.ctl(&format!("changes /a/ --since {} -w json", revision - 1));
        let change: Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
        Some([change["earliest"].as_str()?.to_owned(), change["latest"].as_str()?.to_owned()])
    });
    known.expect("the member records times")
}

fn now() -> String {
    let output = Command::new("date").args(["-u", "+%FT%T.%3NZ"]).output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[tokio::test]
async fn a_member_that_was_behind_claims_no_exact_revision() -> anyhow::Result<()> {
    let cluster = cluster_tests::Plan::of(3).proxied().start().await?;
    let behind = cluster.follower().await?;
    let endpoint = cluster[behind].endpoint();
    let times = |request: String| {
        let response = harness::test_support::http::call(
            &endpoint,
            "POST",
            "/v3/graven/usage/revisiontimes",
            &[],
            request,
        );
        serde_json::from_str::<Value>(&response.unwrap().body).unwrap()
    };
    let wait_for_time = |revision: i64| {
        harness::test_support::wait_until("the revision has a time", || {
            times(format!(r#"{{"revisions": [{revision}]}}"#))["times"][0]["latest_ms"].is_string()
        });
    };
    wait_for_time(cluster.put("/a/limit", "old").await?);

    // Until an election timeout has passed, the member believes that it has a leader.
    cluster.network().isolate(&[behind]);
    let good = cluster.put("/a/limit", "good").await?;
    let acknowledged = now();
    let time = harness::test_support::poll(|| Some(now()).filter(|time| *time > acknowledged)).unwrap();
    harness::test_support::wait_until("the next millisecond", || now() > time);
    // This request is an occasion to record the member's revision.
    times("{}".to_owned());
    let mistake = cluster.put("/a/limit", "mistake").await?;
    cluster.network().heal();
    wait_for_time(mistake);

    let mut undo = Command::for_test(binary("gravenctl"));
    undo.env_reset().args(["--endpoints", &endpoint]).args(TIMEOUTS);
    let output = undo.args(["undo", "/a/", "--to-time", &time, "--yes"]).output()?;
    let message = String::from_utf8(output.stderr)?;
    assert!(!output.status.success() && message.contains(&format!("between {} and", good - 1)), "{message}");
    Ok(())
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_backup_whose_writer_was_behind_does_not_take_back_good_writes() -> anyhow::Result<()> {
        let (store, mut cluster) =
            (crate::backup::BackupStore::new(), cluster_tests::Plan::of(3).proxied().prepare()?);
        let (writer, other, flags) = (0, 1, store.flags());
        flags
            .iter()
            .map(String::as_str)
            .chain(["--backup-max-lag=400ms"])
            .for_each(|flag| cluster[writer].set_flag(flag));
        cluster.start().await?;
        let endpoint = cluster[other].endpoint();
        let plan = |more: &[&str]| {
            let mut undo = Command::for_test(binary("gravenctl"));
            undo.env_reset().args(["--endpoints", &endpoint]).args(TIMEOUTS).args(["undo", "/a/"]);
            let output = undo.args(more).output().unwrap();
            output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
        };
        let from_backup =
            |target: &str| harness::test_support::poll(|| plan(&[target, &flags[0], &flags[1]])).unwrap();
        cluster.move_leader(writer).await?;
        from_backup(&format!("--to-revision={}", cluster.put("/a/limit", "old").await?));

        cluster.move_leader(other).await?;
        cluster.network().isolate(&[writer]);
        let good = format!("--to-revision {} ", cluster.put("/a/limit", "good").await?);
        // A plan that changes nothing prints no command.
        let is_recorded = |time: &String| plan(&[time]).is_some_and(|plan| !plan.contains("--to-revision"));
        let time =
            harness::test_support::poll(|| Some(format!("--to-time={}", now())).filter(is_recorded)).unwrap();
        let mistake = cluster.put("/a/limit", "mistake").await?;
        cluster.network().heal();
        cluster.converged().await?;
        cluster.move_leader(writer).await?;
        from_backup(&format!("--to-revision={mistake}"));
        let shown = from_backup(&time);
        assert!(shown.contains(&good), "{shown}");
        Ok(())
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_time_never_selects_a_later_revision() {
        let cluster = Fixture::start(&[]);
        // The member's record begins some time after its start.
        harness::test_support::poll(|| {
            (cluster.run(&format!("undo /a/ --to-time {}", now())).1 == 0).then_some(())
        })
        .unwrap();
        let mut moments = Vec::new();
        for number in 0..8 {
            let before = now();
            cluster.fill("/a/", number..number + 1, "value");
            moments.push((before, cluster.revision(), now()));
        }
        for (before, revision, after) in &moments {
            let [earliest, latest] = bounds(&cluster, *revision);
            assert!(earliest <= *after && *before <= latest, "{earliest} {latest} for {before} {after}");
            let text = cluster.ctl(&format!("undo /a/ --to-time {before} -w json"));
            let plan: Value =
                serde_json::from_str(text.lines().find(|line| line.contains("\"plan\"")).unwrap()).unwrap();
            let chosen = plan["plan"]["to_revision"].as_i64().unwrap();
            assert!(
                chosen == revision - 1 || chosen < *revision && text.contains("note: at"),
                "{revision}: {text}"
            );
            if text.contains("note: at") {
                cluster.expect(&format!("undo /a/ --to-time {before} --yes"), 1, &["leave out --yes"]);
            }
            cluster.expect(&format!("changes /a/ --since {before}"), 0, &[&format!("\n{revision} ")]);
        }

        // In a quiet period the revision is exact.
        let (revision, expected) = (cluster.revision(), cluster.keys(0));
        let is_exact = |time: &String| !cluster.ctl(&format!("undo /a/ --to-time {time}")).contains("note");
        let time = harness::test_support::poll(|| Some(now()).filter(is_exact)).unwrap();
        cluster.ctl("del /a/ --prefix");
        cluster.expect("changes /a/ --since 1h", 0, &["created  /a/000000", "deleted  /a/000007"]);
        cluster.expect(
            &format!("undo /a/ --to-time {time} --yes"),
            0,
            &[&format!("--to-revision {revision} ")],
        );
        assert_eq!(cluster.keys(0), expected);
        cluster.expect("undo /a/ --to-time 2001-01-01T00:00:00Z --yes", 1, &["record of times begins after"]);
        cluster.expect("undo /a/ --to-time 2999-01-01T00:00:00Z --yes", 1, &["in the future"]);
    }
}
