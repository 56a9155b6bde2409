//! `GET /raft/probing`: measures the round-trip time and clock drift to a peer.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use chrono::{DateTime, SecondsFormat, Utc};
use net::front::http::HttpResponse;
use tracing::warn;

use crate::client::{self, Request};
use crate::dial::Url;
use crate::error::Error;
use crate::peer::Peer;
use crate::rejection::Topic;
use crate::shared::TransportState;

pub(crate) const PATH: &str = "/raft/probing";

/// Short enough to keep one connection open.
const INTERVAL: Duration = client::IDLE_TIMEOUT.saturating_sub(Duration::from_secs(1));

/// As in etcd.
const MAX_CLOCK_DRIFT: Duration = Duration::from_secs(1);

/// etcd's name for the probe of the connections that carry raft messages.
const ROUND_TRIPPER: &str = "ROUND_TRIPPER_RAFT_MESSAGE";

pub(crate) fn response() -> HttpResponse {
    let now = DateTime::<Utc>::from(SystemTime::now()).to_rfc3339_opts(SecondsFormat::Nanos, true);
    HttpResponse::text(200, format!("{{\"OK\":true,\"Now\":\"{now}\"}}\n"))
}

pub(crate) async fn run(shared: Arc<TransportState>, peer: Arc<Peer>) {
    let round_trips = shared.metrics.round_trip.with_label_values(&[&peer.label]);
    let drift_series = DriftSeries { shared: &shared, label: &peer.label };
    let mut last_round_trip = Duration::ZERO;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let is_due = || shared.log_limiter.is_due(Topic::Probe, peer.id);
        let outcome = peer.at_url(|url| probe(&shared, url)).await;
        drift_series.set(outcome.as_ref().ok().map(|(_, drift)| *drift));
        match outcome {
            Ok((round_trip, drift)) => {
                last_round_trip = round_trip;
                round_trips.observe(round_trip.as_secs_f64());
                let drift = Duration::try_from_secs_f64(drift.abs()).unwrap_or(Duration::MAX);
                if drift > MAX_CLOCK_DRIFT && is_due() {
                    warn!(round_tripper_name = ROUND_TRIPPER, remote_peer_id = peer.label, clock_drift = ?drift, rtt = ?round_trip, "prober found high clock drift");
                }
            }
            Err(error) if is_due() => {
                warn!(
                    name: "starting",
                    round_tripper_name = ROUND_TRIPPER,
                    remote_peer_id = peer.label,
                    rtt = ?last_round_trip,
                    %error,
                    "prober detected unhealthy status"
                )
            }
            Err(_) => {}
        }
    }
}

/// A peer's series of the clock drift metric. It exists only while the peer is a member and responds.
struct DriftSeries<'a> {
    shared: &'a TransportState,
    label: &'a str,
}

impl DriftSeries<'_> {
    fn set(&self, seconds: Option<f64>) {
        let gauge = &self.shared.metrics.clock_drift;
        match seconds {
            Some(seconds) => gauge.with_label_values(&[self.label]).set(seconds),
            None => drop(gauge.remove_label_values(&[self.label])),
        }
    }
}

impl Drop for DriftSeries<'_> {
    fn drop(&mut self) {
        self.set(None);
    }
}

/// Returns the round-trip time, and the clock drift in seconds.
async fn probe(shared: &TransportState, url: Url) -> Result<(Duration, f64), Error> {
    let started = Instant::now();
    let response =
        shared.client.send_unlimited(&url, Request::get(PATH), shared.options.read_timeout).await?;
    let remote_time = time_in(&response.text()).ok_or_else(|| shared.error_from(&response))?;
    let (now, round_trip) = (SystemTime::now(), started.elapsed());
    Ok((round_trip, drift_seconds(remote_time, now, round_trip)))
}

/// How far the peer's clock is ahead at least; negative if it is behind. The peer read its clock at some point of the
/// round trip that ended `now`, so any time within it means no drift.
fn drift_seconds(remote_time: SystemTime, now: SystemTime, round_trip: Duration) -> f64 {
    match now.duration_since(remote_time) {
        Ok(behind) if behind <= round_trip => 0.0,
        Ok(behind) => -(behind - round_trip).as_secs_f64(),
        Err(ahead) => ahead.duration().as_secs_f64(),
    }
}

/// etcd reports its local time.
fn time_in(response: &str) -> Option<SystemTime> {
    let response: serde_json::Value = serde_json::from_str(response).ok()?;
    DateTime::parse_from_rfc3339(response.get("Now")?.as_str()?).ok().map(SystemTime::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_round_trip_is_not_drift() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        for (remote, drift) in [(103, 3.0), (100, 0.0), (97, 0.0), (95, 0.0), (93, -2.0)] {
            assert_eq!(drift_seconds(at(remote), at(100), Duration::from_secs(5)), drift, "{remote}");
        }
    }

    #[test]
    fn parses_the_time_in_any_zone() {
        let read = |now: &str| time_in(&format!(r#"{{"OK":true,"Now":"{now}"}}"#));
        for now in ["1970-01-02T00:00:00.5Z", "1970-01-02T05:30:00.5+05:30", "1970-01-01T16:00:00.5-08:00"] {
            assert_eq!(read(now), Some(SystemTime::UNIX_EPOCH + Duration::from_millis(86_400_500)), "{now}");
        }
        for now in ["", "Z", "+", "-1:1", "1970-01-02", "1970-01-02T00:00:00+999:00"] {
            assert_eq!(read(now), None, "{now}");
        }
        assert!(time_in(std::str::from_utf8(&response().body).unwrap()).is_some());
    }
}
