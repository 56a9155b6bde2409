//! Reads values from a page of metrics in Prometheus's text format.

use std::io;
use std::net::ToSocketAddrs;

use crate::test_support::http;

/// The text of a page of metrics.
#[derive(Debug)]
pub struct MetricsPage(String);

impl MetricsPage {
    /// A page that the test has rendered or fetched itself.
    pub fn new(text: String) -> Self {
        Self(text)
    }

    /// Fetches `/metrics`.
    pub fn get(address: impl ToSocketAddrs) -> io::Result<Self> {
        Ok(Self(http::get(address, "/metrics")?.body))
    }

    /// The page as it was served.
    pub fn text(&self) -> &str {
        &self.0
    }

    /// The value of one series, whose name includes its labels. `None` if the page does not have it.
    pub fn value(&self, series: &str) -> Option<f64> {
        self.samples().find(|(name, _)| *name == series).map(|(_, value)| value)
    }

    /// The sum of the series whose name and labels contain all of `parts`.
    pub fn sum(&self, parts: &[&str]) -> f64 {
        let matching = self.samples().filter(|(name, _)| parts.iter().all(|part| name.contains(part)));
        matching.map(|(_, value)| value).sum()
    }

    /// Each series, with its labels, and its value.
    ///
    /// # Panics
    /// If a value is not a number.
    pub fn samples(&self) -> impl Iterator<Item = (&str, f64)> {
        let samples =
            self.0.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '));
        samples.map(|(name, value)| {
            (name, value.parse().unwrap_or_else(|_| panic!("not a sample: {name} {value}")))
        })
    }
}
