//! Creates, registers and reads the families in `definitions.rs`.

use prometheus::core::Collector;
use prometheus::{
    Gauge, GaugeVec, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge,
    IntGaugeVec, Opts, Registry, exponential_buckets,
};

/// A metric type that the table can use.
pub(crate) trait Family: Collector + Clone + 'static {
    fn make(opts: Opts, labels: &[&str], buckets: Buckets) -> prometheus::Result<Self>;

    fn register(registry: &Registry, name: &str, help: &str, labels: &[&str], buckets: Buckets) -> Self {
        let family = Self::make(Opts::new(name, help), labels, buckets).expect("the table's names are valid");
        registry.register(Box::new(family.clone())).expect("the table names each metric once");
        family
    }
}

type Buckets = Option<(f64, f64, usize)>;

macro_rules! without_buckets {
    ($single:ident, $labeled:ident) => {
        impl Family for $single {
            fn make(opts: Opts, _: &[&str], _: Buckets) -> prometheus::Result<Self> {
                $single::with_opts(opts)
            }
        }

        impl Family for $labeled {
            fn make(opts: Opts, labels: &[&str], _: Buckets) -> prometheus::Result<Self> {
                $labeled::new(opts, labels)
            }
        }
    };
}

without_buckets!(IntCounter, IntCounterVec);
without_buckets!(IntGauge, IntGaugeVec);
without_buckets!(Gauge, GaugeVec);

impl Family for Histogram {
    fn make(opts: Opts, _: &[&str], buckets: Buckets) -> prometheus::Result<Self> {
        Histogram::with_opts(histogram(opts, buckets)?)
    }
}

impl Family for HistogramVec {
    fn make(opts: Opts, labels: &[&str], buckets: Buckets) -> prometheus::Result<Self> {
        HistogramVec::new(histogram(opts, buckets)?, labels)
    }
}

fn histogram(opts: Opts, buckets: Buckets) -> prometheus::Result<HistogramOpts> {
    let opts = HistogramOpts::from(opts);
    match buckets {
        Some((start, factor, count)) => Ok(opts.buckets(exponential_buckets(start, factor, count)?)),
        None => Ok(opts),
    }
}

/// The series of a gauge with the values of these labels, sorted by them. Unlike `with_label_values`, it creates none.
pub(crate) fn gauge_series<const N: usize>(
    gauge: &impl Collector,
    labels: [&str; N],
) -> Vec<([String; N], f64)> {
    let mut all = Vec::new();
    for series in gauge.collect().iter().flat_map(|family| family.get_metric()) {
        let find = |name| series.get_label().iter().find(|label| label.name() == name);
        let values = labels.map(|name| find(name).expect("the gauge has this label").value().to_owned());
        all.push((values, series.get_gauge().get_value()));
    }
    all.sort_by(|first, second| first.0.cmp(&second.0));
    all
}

macro_rules! families {
    ($($field:ident: $kind:ident $name:literal $help:literal [$($label:literal),*] $(($start:literal, $factor:literal, $count:literal))?;)+) => {
        /// Handles to metrics. Each is cheap to clone.
        #[expect(dead_code, reason = "some of etcd's series stay at zero, because Graven has no such work")]
        pub(crate) struct Families {
            $(#[doc = $help] pub(crate) $field: prometheus::$kind,)+
        }

        impl Families {
            pub(crate) fn register(registry: &prometheus::Registry) -> Self {
                use super::registry::Family;
                Self {
                    $($field: <prometheus::$kind>::register(
                        registry,
                        $name,
                        $help,
                        &[$($label),*],
                        [$(($start, $factor, $count))?].first().copied(),
                    ),)+
                }
            }
        }
    };
}

pub(crate) use families;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_series_of_a_gauge_are_sorted_by_the_requested_labels() {
        let gauge = GaugeVec::new(Opts::new("name", "help"), &["x", "y"]).unwrap();
        gauge.with_label_values(&["1", "b"]).set(-2.5);
        gauge.with_label_values(&["2", "a"]).set(7.0);
        let expected = [(["a", "2"], 7.0), (["b", "1"], -2.5)];
        assert_eq!(
            gauge_series(&gauge, ["y", "x"]),
            expected.map(|(labels, value)| (labels.map(String::from), value))
        );
    }
}
