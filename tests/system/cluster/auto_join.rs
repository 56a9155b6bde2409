//! `--auto-join` outside Kubernetes. `tests/release/chart` covers StatefulSets and ConfigMaps, and the unit tests of
//! `server/src/run/auto_join/waiting.rs` the founder's files after a crash.

use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Member, Plan, Role, eventually};
use harness::test_support::{Port, http, server_binary, until};

use super::copies::copy_directory;

const FOUNDING: &str = "founding a cluster";

fn record(cluster: &Cluster) -> PathBuf {
    cluster.dir().join("founding-record")
}

/// Members with an empty founding record, not started.
fn prepare(plan: Plan) -> Result<Cluster> {
    let mut cluster = plan.flags(&["--auto-join", "--max-learners=2"]).prepare()?;
    fs::write(record(&cluster), "")?;
    let flag = format!("--founding-record={}", record(&cluster).display());
    cluster.iter_mut().for_each(|member| member.set_flag(&flag));
    Ok(cluster)
}

/// Starts the members that are down, and waits until all are voters of one cluster. Returns its id.
async fn form(cluster: &mut Cluster) -> Result<String> {
    cluster.start().await?;
    eventually("all are voters", async || {
        let mut ids = Vec::new();
        for member in cluster.iter() {
            let listed = member.client().members().await?;
            ensure!(listed.len() == cluster.len() && listed.iter().all(|one| !one.is_learner), "{listed:?}");
            ids.push(member.client().status().await?.header.unwrap_or_default().cluster_id);
        }
        assert!(ids.iter().all(|id| *id == ids[0]), "{ids:x?}");
        Ok(format!("{:x}", ids[0]))
    })
    .await
}

/// Starts the member, and expects it to wait for this reason without founding or joining.
async fn expect_waiting(member: &mut Member, reason: &str) -> Result<()> {
    let before = member.log().len();
    member.start()?;
    until(reason, async || {
        let log = member.log().split_off(before);
        assert!(!log.contains(FOUNDING) && !log.contains("joined the cluster"), "{log}");
        Ok(log.contains(reason))
    })
    .await
}

async fn force_new_cluster(member: &mut Member) -> Result<()> {
    member.unset_flag("--auto-join");
    member.unset_flag("--founding-record");
    member.set_flag("--force-new-cluster");
    member.start()?;
    member.ready().await
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_minority_without_data_rejoins_under_new_ids_and_a_majority_waits() -> Result<()> {
        let mut cluster = prepare(Plan::of(3))?;
        let (id, record) = (form(&mut cluster).await?, record(&cluster));
        cluster.put("key", "value").await?;
        let lost = cluster[1].id().await?;
        cluster[1].wipe()?;
        assert_eq!(form(&mut cluster).await?, id);
        assert_ne!(cluster[1].id().await?, lost);
        assert!(cluster[1].log().matches("joined the cluster as a learner").count() >= 2);
        cluster.converged().await?;

        // The founder loses its data while the others are down, and the record is emptied by mistake.
        cluster.iter_mut().try_for_each(Member::kill)?;
        cluster[0].wipe()?;
        fs::write(&record, "")?;
        expect_waiting(&mut cluster[0], "m1 has not confirmed that it is empty").await?;
        assert_eq!(form(&mut cluster).await?, id);
        cluster.converged().await?;
        for member in cluster.iter() {
            assert_eq!(member.client().get_local("key").await?.as_deref(), Some("value"));
        }
        until("the record is filled again", async || Ok(fs::read_to_string(&record)?.trim() == id)).await?;

        cluster[..2].iter_mut().try_for_each(Member::wipe)?;
        fs::write(&record, "")?;
        expect_waiting(&mut cluster[1], "no leader").await?;
        expect_waiting(&mut cluster[0], "no leader").await?;
        assert_eq!(cluster[2].client().status().await?.leader, 0);
        assert!(!cluster[0].data_dir().exists() && !cluster[1].data_dir().exists());

        // Without any data, only the record prevents a second cluster.
        cluster.iter_mut().try_for_each(Member::wipe)?;
        fs::write(&record, id)?;
        for (n, reason) in [(2, "only m0"), (1, "only m0"), (0, "was founded before")] {
            expect_waiting(&mut cluster[n], reason).await?;
        }
        Ok(())
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_removed_member_sets_its_data_aside_when_the_same_cluster_admits_it() -> Result<()> {
        let mut cluster = prepare(Plan::of(2))?;
        let id = form(&mut cluster).await?;
        let (removed, witness) = (cluster[1].id().await?, cluster[1].data_dir().join("member/witness"));
        fs::write(&witness, "")?;
        cluster.remove(1).await?;
        assert!(cluster[1].exited().await?.success());
        cluster.put("key", "value").await?;
        assert_eq!(form(&mut cluster).await?, id);
        assert_ne!(cluster[1].id().await?, removed);
        assert_eq!(cluster[1].client().get_local("key").await?.as_deref(), Some("value"));
        assert!(!witness.exists() && cluster[1].data_dir().join("set-aside/1/member/witness").exists());

        // Removed again, and no longer listed.
        fs::write(&witness, "")?;
        cluster.remove(1).await?;
        cluster[1].exited().await?;
        let [alone, both] =
            [1, 2].map(|size| format!("--initial-cluster={}", cluster.initial_cluster(0..size)));
        cluster[0].kill()?;
        cluster[0].set_flag(&alone);
        cluster[0].start()?;
        expect_waiting(&mut cluster[1], "neither a member's nor in the --initial-cluster").await?;

        cluster[0].wipe()?;
        fs::write(record(&cluster), "")?;
        cluster[0].set_flag(&both);
        expect_waiting(&mut cluster[0], "m1 has the data of an earlier cluster").await?;
        // Another cluster at the same address.
        cluster[0].kill()?;
        cluster[0].set_flag(&alone);
        cluster[0].start()?;
        cluster[1].logs("delete the directory to join").await?;
        assert!(witness.exists());
        Ok(())
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn founding_waits_for_all_members_and_survives_a_kill_after_each_step() -> Result<()> {
        let (mut cluster, probes) = (prepare(Plan::of(3).peer_tls())?, Port::reserve()?);
        cluster[0].set_flag(&format!("--listen-metrics-urls=http://{}", probes.address()));
        expect_waiting(&mut cluster[1], "only m0 may found one").await?;
        expect_waiting(&mut cluster[2], "only m0 may found one").await?;
        // A peer that accepts connections and never responds.
        cluster[2].pause()?;
        expect_waiting(&mut cluster[0], "m2 has not confirmed that it is empty").await?;
        assert_eq!(http::get(probes.address(), "/livez")?.status, 200);
        let ready = http::get(probes.address(), "/readyz")?;
        assert!(ready.status == 503 && ready.body.starts_with("waiting to join a cluster"), "{ready:?}");
        assert!(cluster.iter().all(|member| !member.data_dir().exists()));
        assert_eq!(fs::read_to_string(record(&cluster))?, "");

        cluster[2].resume()?;
        for (n, step) in [
            (0, FOUNDING),
            (1, "joined the cluster"),
            (0, "ready to serve"),
            (2, "joined the cluster"),
            (2, "opened data directory"),
        ] {
            cluster[n].logs(step).await?;
            cluster[n].kill()?;
            cluster[n].start()?;
        }
        let id = form(&mut cluster).await?;
        assert_eq!(fs::read_to_string(record(&cluster))?.trim(), id);
        assert!(!cluster[0].data_dir().join("member/founding").exists());
        assert_eq!(http::get(probes.address(), "/metrics")?.status, 200);
        cluster.put("key", "value").await?;
        cluster.converged().await.map(drop)
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn only_a_waiting_process_at_a_listed_or_added_address_joins() -> Result<()> {
        let mut cluster = prepare(Plan::of(2))?;
        let id = form(&mut cluster).await?;
        cluster.add(server_binary(), Role::Learner).await?;
        assert_eq!(form(&mut cluster).await?, id);

        // A request neither adds an address, nor displaces a member that runs or is down.
        cluster[2].kill()?;
        cluster.put("key", "value").await?;
        let before = eventually("a list", async || Ok(cluster[0].client().members().await?)).await?;
        let unlisted = TcpListener::bind("127.0.0.1:0")?;
        let address = cluster[0].peer_url().replace("http://", "");
        let with_url = |url: &str| format!(r#"{{"peerURLs":["{url}"],"id":7}}"#);
        for (method, body, status) in [
            ("POST", with_url(&format!("http://{}", unlisted.local_addr()?)), 403),
            ("POST", with_url(&cluster[1].peer_url()), 409),
            ("POST", with_url(&cluster[2].peer_url()), 409),
            ("POST", r#"{"peerURLs":[]}"#.to_owned(), 403),
            ("POST", "{".to_owned(), 400),
            ("GET", String::new(), 405),
        ] {
            let response = eventually("a final response", async || {
                let response = http::call(&address, method, "/members/join", &[], &body)?;
                ensure!(response.status != 503, "{response:?}");
                Ok(response)
            });
            assert_eq!(response.await?.status, status, "{body}");
        }
        unlisted.set_nonblocking(true)?;
        assert!(unlisted.accept().is_err(), "the member dialed an address from a request");
        assert_eq!(eventually("a list", async || Ok(cluster[0].client().members().await?)).await?, before);
        Ok(())
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_write_that_a_forced_cluster_lacks_stays_in_the_data_that_is_set_aside() -> Result<()> {
        let mut cluster = prepare(Plan::of(2))?;
        let id = form(&mut cluster).await?;
        let (old_copy, data_dir) = (cluster.dir().join("old-copy"), cluster[0].data_dir());
        cluster.iter_mut().try_for_each(Member::kill)?;
        copy_directory(&data_dir, &old_copy)?;
        cluster.start().await?;
        cluster.put("key", "only on m1").await?;
        cluster.converged().await?;
        cluster.iter_mut().try_for_each(Member::kill)?;
        copy_directory(&old_copy, &data_dir)?;
        let earlier = cluster[1].data_dir().join("set-aside/1/member");
        fs::create_dir_all(&earlier)?;

        force_new_cluster(&mut cluster[0]).await?;
        cluster[0].kill()?;
        cluster[0].unset_flag("--force-new-cluster");
        cluster[0].set_flag("--auto-join");
        assert_eq!(form(&mut cluster).await?, id);
        assert_eq!(cluster[1].client().get_local("key").await?, None);
        let set_aside = cluster[1].data_dir().join("set-aside/2");
        assert!(cluster[1].log().contains(set_aside.to_str().unwrap()) && earlier.exists());
        cluster[1].logs("the data of removed members is kept").await?;

        cluster.iter_mut().try_for_each(Member::kill)?;
        cluster[1].set_flag(&format!("--data-dir={}", set_aside.display()));
        force_new_cluster(&mut cluster[1]).await?;
        assert_eq!(cluster[1].client().get_local("key").await?.as_deref(), Some("only on m1"));
        Ok(())
    }
}
