//! `gravenutl export --in-place` on the directory of a real member.

use anyhow::Result;
use cluster_tests::Plan;

use super::witness::run;

#[tokio::test]
async fn a_directory_is_converted_in_place_only_once_its_member_has_stopped() -> Result<()> {
    let mut cluster = Plan::of(1).start().await?;
    cluster.put("key", "value").await?;
    let data_dir = cluster[0].data_dir();
    let words = ["export", "--in-place", "--data-dir", data_dir.to_str().unwrap()];
    let (_, stderr, is_ok) = run("gravenutl", &words).await?;
    assert!(!is_ok && stderr.contains("is in use by"), "{stderr}");

    cluster[0].terminate().await?;
    let (_, stderr, is_ok) = run("gravenutl", &words).await?;
    assert!(is_ok && stderr.contains("up to revision 2"), "{stderr}");
    assert!(data_dir.join("member/snap/db").is_file());
    Ok(())
}
