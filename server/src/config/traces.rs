//! The flags for distributed tracing.

use net::spans;

use super::{ConfigError, Flags, reject};

const MILLION: i64 = 1_000_000;

/// The other tracing flags are ignored without `--enable-distributed-tracing`.
pub(super) fn from_flags(
    flags: &Flags,
    warnings: &mut Vec<String>,
) -> Result<Option<spans::Options>, ConfigError> {
    if !flags.bool("enable-distributed-tracing") {
        return Ok(None);
    }
    // etcd's spelling.
    let invalid = |why: &str| reject(format!("distributed tracing configurition is not valid: ({why})"));
    let rate = flags.int("distributed-tracing-sampling-rate");
    let samples_per_million = match rate {
        ..0 => return invalid("tracing sampling rate must be positive"),
        0..=MILLION => rate as u32,
        _ => return invalid("tracing sampling rate must be less than 1000000"),
    };
    let given = flags.text("distributed-tracing-address");
    let address = given.strip_prefix("http://").unwrap_or(given).trim_end_matches('/');
    let is_address = address
        .rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok());
    if !is_address {
        // etcd also starts, and never reaches its collector.
        warnings.push(format!("traces go nowhere: --distributed-tracing-address {given:?} is no host:port"));
        return Ok(None);
    }
    let instance_id = flags.text("distributed-tracing-instance-id");
    Ok(Some(spans::Options {
        address: address.to_owned(),
        service_name: flags.text("distributed-tracing-service-name").to_owned(),
        instance_id: (!instance_id.is_empty()).then(|| instance_id.to_owned()),
        samples_per_million,
    }))
}
