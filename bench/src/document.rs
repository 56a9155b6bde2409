//! The result document of a measurement, and how it is written as JSON, HTML or a histogram log.

use std::path::Path;
use std::time::{Duration, SystemTime};

use serde::de::DeserializeOwned;

use crate::error::{Error, Result};
use crate::measure::report::Page;
use crate::measure::{Timeline, hdr_log, write_json, write_output};

pub(crate) const FORMAT: &str = "graven-bench";
/// Incremented when an older reader would misinterpret a document.
pub(crate) const VERSION: u32 = 1;

/// The results of a measurement, as stored in a JSON file.
pub(crate) trait Document: serde::Serialize + DeserializeOwned {
    fn print(&self);

    fn page(&self) -> Page;

    /// The start of the measurement and the named timelines. `None` if the document has only totals.
    fn timelines(&self) -> Option<(SystemTime, Vec<(&str, &Timeline)>)> {
        None
    }
}

pub(crate) fn write_page(document: &impl Document, path: &Path) -> Result<()> {
    write_output(path, document.page().html())
}

/// Writes the files of `--json` and `--html`, if they were requested.
pub(crate) fn write_files(document: &impl Document, json: Option<&Path>, html: Option<&Path>) -> Result<()> {
    json.map_or(Ok(()), |path| write_json(document, path))?;
    html.map_or(Ok(()), |path| write_page(document, path))
}

/// Writes the histogram log. Fails with [`Error::Usage`] if the document has no timelines.
pub(crate) fn write_log(document: &impl Document, path: &Path) -> Result<()> {
    let Some((started, timelines)) = document.timelines() else {
        let path = path.display();
        return Err(Error::Usage(format!("--hdr {path}: only loads have latencies over time; leave it out")));
    };
    let tracks = Vec::from_iter(timelines.into_iter().map(|(tag, timeline)| (tag, Duration::ZERO, timeline)));
    let mut log = Vec::new();
    hdr_log::write_from(&mut log, started, &tracks).map_err(Error::io("write", path))?;
    write_output(path, log)
}
