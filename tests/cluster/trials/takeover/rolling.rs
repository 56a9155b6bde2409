//! Three members with kubeadm's flags, mutual TLS and users go from etcd to Graven and back, one at a time, under checked
//! traffic.

use anyhow::{Context as _, bail, ensure};
use cluster_tests::{Cluster, Member, eventually};
use tests::SeededRng;
use tonic::Code;

use super::{Programs, TOOK_OVER, serving};
use crate::mixed::users;
use crate::program::close_checked;
use crate::traffic::Traffic;

#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    programs: Programs,
    /// Offered calls per second
    #[arg(long, default_value_t = 500)]
    rate: u32,
    /// How often the cluster goes there and back
    #[arg(long, default_value_t = 1)]
    rounds: usize,
    /// Begin each round with a rolling restart of etcd, and fail if a direction gives clients more errors. The counts
    /// depend on timing, so a quarter more, plus ten, is tolerated
    #[arg(long)]
    compare_errors: bool,
}

#[derive(Clone, Copy, Debug)]
enum Pass {
    Restart,
    Takeover,
    WayBack,
}

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    let Options { programs, rate, rounds, compare_errors } = options;
    let mut cluster =
        programs.prepare(3, |plan| plan.peer_tls().client_tls().flags(kubeadm_flags(programs)))?;
    cluster.start().await?;
    users::create(&cluster[0].client()).await?;
    users::enable(&cluster[0].client()).await?;
    let identities = identities(&cluster).await?;
    let traffic = Traffic::start(&cluster, &[programs.etcd.clone(), programs.graven.clone()], rng, *rate);
    let mut errors = [0; 3];
    for round in 0..*rounds {
        // The same in all passes, so that their errors can be compared.
        let (killed, leading) = (rng.below(3), rng.below(3));
        for pass in compare_errors.then_some(Pass::Restart).into_iter().chain([Pass::Takeover, Pass::WayBack])
        {
            for n in 0..3 {
                cluster.move_leader(if n == leading { n } else { (n + 2) % 3 }).await?;
                traffic.wait_for_writes().await?;
                let before = traffic.outage_errors();
                restart(programs, &mut cluster, &traffic, n, pass, n == killed).await?;
                traffic.wait_for_writes().await?;
                errors[pass as usize] += traffic.outage_errors() - before;
                check_users(&cluster[n]).await?;
            }
            ensure!(self::identities(&cluster).await? == identities, "the members changed in {pass:?}");
            println!("round {round}: {pass:?} is complete");
        }
    }
    if let Some(error) = traffic.finish_and_check(&cluster).await?.unexpected {
        bail!("a rolling restart of etcd does not give this error: {error}");
    }
    for member in cluster.iter() {
        ensure!(member.log().matches(TOOK_OVER).count() == *rounds, "{} was not converted", member.name());
    }
    let [restart, there, back] = errors;
    println!("client errors: {there} in takeovers, {back} on the way back");
    if *compare_errors {
        println!("client errors: {restart} in rolling restarts of etcd");
        ensure!(
            there.max(back) <= restart + restart / 4 + 10,
            "a rolling restart of etcd gives fewer errors"
        );
    }
    close_checked(cluster)
}

/// Those that kubeadm writes for this version, besides names, URLs and certificates.
fn kubeadm_flags(programs: &Programs) -> &'static [&'static str] {
    match programs.etcd.is_etcd("3.5") {
        true => &[
            "--snapshot-count=10000",
            "--experimental-initial-corrupt-check=true",
            "--experimental-watch-progress-notify-interval=5s",
        ],
        false => &[
            "--snapshot-count=10000",
            "--feature-gates=InitialCorruptCheck=true",
            "--watch-progress-notify-interval=5s",
        ],
    }
}

/// Like a balancing client, the traffic sends nothing new to a member between its stop and its readiness.
async fn restart(
    programs: &Programs,
    cluster: &mut Cluster,
    traffic: &Traffic,
    n: usize,
    pass: Pass,
    kill: bool,
) -> anyhow::Result<()> {
    let member = &mut cluster[n];
    ensure!(member.is_running(), "m{n} has ended by itself");
    traffic.exclude(n);
    if kill {
        member.kill()?;
    } else {
        member.terminate().await?;
    }
    match pass {
        Pass::Restart => programs.start_etcd(member)?,
        Pass::Takeover => programs.start_graven(member)?,
        Pass::WayBack => {
            programs.export(member, &[]).await?;
            programs.start_etcd(member)?;
        }
    }
    serving(member).await?;
    traffic.include(cluster, n);
    Ok(())
}

/// Each member's id, its cluster's id, the minor version that it reports, and its list of members.
async fn identities(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let mut found = Vec::new();
    for client in cluster.iter().map(Member::client) {
        let (status, members) =
            eventually("a member's status", async || Ok((client.status().await?, client.members().await?)))
                .await?;
        let (header, (version, _)) = (status.header.context("no header")?, status.version.split_at(3));
        found.push(format!("{:x} {:x} {version} {members:?}", header.member_id, header.cluster_id));
    }
    Ok(found)
}

/// A user without permissions can log in, and can read nothing.
async fn check_users(member: &Member) -> anyhow::Result<()> {
    eventually("a user is denied a read", async || {
        let read = member.client().login("ann", "ann").await?.get("/anything").await;
        ensure!(read.as_ref().is_err_and(|status| status.code() == Code::PermissionDenied), "{read:?}");
        Ok(())
    })
    .await
}
