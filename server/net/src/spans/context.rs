//! W3C trace context and sampling.

use std::hash::{BuildHasher, Hasher, RandomState};

use http::HeaderMap;

/// A longer `tracestate` is not propagated, which the standard allows.
const MAX_STATE_BYTES: usize = 512;

const SAMPLED: u8 = 1;
const RANDOM: u8 = 2;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Context {
    pub(crate) trace_id: [u8; 16],
    pub(crate) span_id: [u8; 8],
    pub(crate) parent: Option<Parent>,
    pub(crate) flags: u8,
    /// The `tracestate` header, unchanged.
    pub(crate) state: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Parent {
    pub(crate) span_id: [u8; 8],
    /// The parent is the client's span.
    pub(crate) remote: bool,
}

/// Samples root traces by rate. A trace with a remote parent follows the parent's flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sampler {
    /// A trace is sampled if the top 63 bits of its id's second half are below this value.
    bound: u64,
}

impl Sampler {
    /// Samples `count` per million traces, choosing the same ids as OpenTelemetry's ratio sampler.
    pub(crate) fn per_million(count: u32) -> Sampler {
        Sampler { bound: (u128::from(count.min(1_000_000)) * (1 << 63) / 1_000_000) as u64 }
    }

    fn samples(self, trace_id: &[u8; 16]) -> bool {
        let half = u64::from_be_bytes(trace_id[8..].try_into().expect("eight bytes"));
        half >> 1 < self.bound
    }

    pub(crate) fn sample(self, headers: &HeaderMap) -> Option<Context> {
        if let Some(parent) = headers.get("traceparent").and_then(|value| parse(value.as_bytes())) {
            let state = headers.get("tracestate").and_then(|value| value.to_str().ok());
            let state = state.filter(|state| state.len() <= MAX_STATE_BYTES).unwrap_or_default().to_owned();
            return (parent.flags & SAMPLED != 0).then_some(Context { state, ..parent });
        }
        let mut trace_id = [0; 16];
        trace_id[..8].copy_from_slice(&random());
        trace_id[8..].copy_from_slice(&random());
        let flags = SAMPLED | RANDOM;
        let context = Context { trace_id, span_id: random(), parent: None, flags, state: String::new() };
        self.samples(&trace_id).then_some(context)
    }
}

impl Context {
    pub(crate) fn child(&self) -> Context {
        let parent = Some(Parent { span_id: self.span_id, remote: false });
        Context { span_id: random(), parent, ..self.clone() }
    }
}

/// Whether `text` is a valid `traceparent` header.
pub fn is_trace_parent(text: &[u8]) -> bool {
    parse(text).is_some()
}

/// Parses `traceparent` (`00-TRACE-SPAN-FLAGS` in lowercase hex) into the context of a new child span. Later versions
/// may append fields.
fn parse(text: &[u8]) -> Option<Context> {
    let mut parts = text.split(|byte| *byte == b'-');
    let [version] = digits(parts.next()?)?;
    let trace_id = digits::<16>(parts.next()?)?;
    let span_id = digits::<8>(parts.next()?)?;
    let [flags] = digits(parts.next()?)?;
    let is_known = version != 0xff && (version != 0 || (parts.next().is_none() && flags <= SAMPLED | RANDOM));
    let is_named = trace_id != [0; 16] && span_id != [0; 8];
    let parent = Some(Parent { span_id, remote: true });
    let flags = flags & (SAMPLED | RANDOM);
    (is_known && is_named).then(|| Context {
        trace_id,
        span_id: random(),
        parent,
        flags,
        state: String::new(),
    })
}

fn digits<const N: usize>(text: &[u8]) -> Option<[u8; N]> {
    let digit = |byte: u8| match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'a'..=b'f' => Some(byte - b'a' + 10),
        _ => None,
    };
    let mut bytes = [0; N];
    if text.len() != 2 * N {
        return None;
    }
    for (byte, pair) in bytes.iter_mut().zip(text.chunks_exact(2)) {
        *byte = digit(pair[0])? << 4 | digit(pair[1])?;
    }
    Some(bytes)
}

/// Each `RandomState` has different keys, seeded per thread by the operating system.
fn random() -> [u8; 8] {
    RandomState::new().build_hasher().finish().max(1).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";

    #[test]
    fn parses_w3c_traceparent() {
        let good = [
            (format!("00-{TRACE}-b7ad6b7169203331-01"), 1),
            (format!("00-{TRACE}-b7ad6b7169203331-00"), 0),
            (format!("00-{TRACE}-b7ad6b7169203331-03"), 3),
            (format!("01-{TRACE}-b7ad6b7169203331-09-what-comes-later"), 1),
        ];
        for (text, flags) in good {
            let context = parse(text.as_bytes()).unwrap_or_else(|| panic!("{text}"));
            assert_eq!(
                (context.trace_id[0], context.trace_id[15], context.flags),
                (0x0a, 0x9c, flags),
                "{text}"
            );
            let parent = Parent { span_id: [0xb7, 0xad, 0x6b, 0x71, 0x69, 0x20, 0x33, 0x31], remote: true };
            assert_eq!(context.parent, Some(parent));
        }
        let bad = [
            String::new(),
            "00".to_owned(),
            format!("ff-{TRACE}-b7ad6b7169203331-01"),
            format!("00-{}-b7ad6b7169203331-01", TRACE.to_uppercase()),
            format!("00-{TRACE}-b7ad6b7169203331-01-more"),
            format!("00-{TRACE}-b7ad6b7169203331-04"),
            format!("00-{TRACE}-0000000000000000-01"),
            format!("00-{}-b7ad6b7169203331-01", "0".repeat(32)),
            format!("00-{TRACE}0-b7ad6b7169203331-01"),
            format!("00-{TRACE}-b7ad6b716920333-01"),
        ];
        for text in bad {
            assert_eq!(parse(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn follows_the_parent_flag_and_samples_root_traces_by_rate() {
        let headers = |flags: &str| {
            let mut headers = HeaderMap::new();
            let parent = format!("00-{TRACE}-b7ad6b7169203331-{flags}");
            headers.insert("traceparent", parent.parse().expect("a header"));
            headers.insert("tracestate", "vendor=1".parse().expect("a header"));
            headers
        };
        for rate in [0, 1_000_000] {
            let sampler = Sampler::per_million(rate);
            assert_eq!(sampler.sample(&headers("01")).expect("sampled").state, "vendor=1");
            assert_eq!(sampler.sample(&headers("00")), None);
            assert_eq!(sampler.sample(&HeaderMap::new()).is_some(), rate > 0);
        }
        // At 50 % the threshold is the middle of the id range.
        let half = Sampler::per_million(500_000);
        let id = |byte| [0, 0, 0, 0, 0, 0, 0, 0, byte, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!([0x00, 0x7f, 0x80, 0xff].map(|byte| half.samples(&id(byte))), [true, true, false, false]);
    }
}
