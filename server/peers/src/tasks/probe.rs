//! `GET /raft/probing`: how long the way to a peer is, and whether its clock agrees.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use chrono::{DateTime, SecondsFormat, Utc};
use front::http::HttpAnswer;
use tracing::warn;

use crate::peer::Peer;
use crate::refusals::Topic;
use crate::transport::Shared;
use crate::url::Url;
use crate::{Error, Request, client};

pub(crate) const PATH: &str = "/raft/probing";

/// Often enough for one connection to stay open.
const INTERVAL: Duration = client::IDLE.saturating_sub(Duration::from_secs(1));

/// As in etcd.
const DRIFT_MAX: Duration = Duration::from_secs(1);

pub(crate) fn answer() -> HttpAnswer {
    let now = DateTime::<Utc>::from(SystemTime::now()).to_rfc3339_opts(SecondsFormat::Nanos, true);
    HttpAnswer::text(200, format!("{{\"OK\":true,\"Now\":\"{now}\"}}\n"))
}

pub(crate) async fn run(shared: Arc<Shared>, peer: Arc<Peer>) {
    let round_trips = shared.meters.round_trip.with_label_values(&[&peer.label]);
    loop {
        tokio::time::sleep(INTERVAL).await;
        let is_due = || shared.refusals.is_due(Topic::Probe, peer.id);
        match peer.at_url(|url| probe(&shared, url)).await {
            Ok((round_trip, drift)) => {
                round_trips.observe(round_trip.as_secs_f64());
                if drift > DRIFT_MAX + round_trip && is_due() {
                    warn!(remote_peer_id = peer.label, clock_drift = ?drift, "prober found high clock drift");
                }
            }
            Err(error) if is_due() => {
                warn!(remote_peer_id = peer.label, %error, "prober detected unhealthy status")
            }
            Err(_) => {}
        }
    }
}

async fn probe(shared: &Shared, url: Url) -> Result<(Duration, Duration), Error> {
    let began = Instant::now();
    let answer = shared.client.at_once(&url, Request::get(PATH), shared.options.read_timeout).await?;
    let there = time_in(&answer.text()).ok_or_else(|| shared.refused(&answer))?;
    let drift = there.elapsed().unwrap_or_else(|ahead| ahead.duration());
    Ok((began.elapsed(), drift))
}

/// etcd gives its local time.
fn time_in(answer: &str) -> Option<SystemTime> {
    let answer: serde_json::Value = serde_json::from_str(answer).ok()?;
    DateTime::parse_from_rfc3339(answer.get("Now")?.as_str()?).ok().map(SystemTime::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_is_read_in_any_zone() {
        let read = |now: &str| time_in(&format!(r#"{{"OK":true,"Now":"{now}"}}"#));
        for now in ["1970-01-02T00:00:00.5Z", "1970-01-02T05:30:00.5+05:30", "1970-01-01T16:00:00.5-08:00"] {
            assert_eq!(read(now), Some(SystemTime::UNIX_EPOCH + Duration::from_millis(86_400_500)), "{now}");
        }
        for now in ["", "Z", "+", "-1:1", "1970-01-02", "1970-01-02T00:00:00+999:00"] {
            assert_eq!(read(now), None, "{now}");
        }
        assert!(time_in(std::str::from_utf8(&answer().body).unwrap()).is_some());
    }
}
