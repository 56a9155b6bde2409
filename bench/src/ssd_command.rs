//! `ssd`: runs the measurement of the module `ssd`, and shows and saves its report.

use crate::document::{Document, write_json, write_page};
use crate::error::Result;
use crate::measure::print_line;
use crate::measure::report::Page;
use crate::ssd;
use crate::ssd::Arguments;
use crate::ssd::report::Report;

/// The report is shown and saved also after Ctrl-C or an error.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let (report, result) = ssd::run(arguments)?;
    report.print();
    let json = arguments.json.iter().try_for_each(|path| write_json(&report, path));
    let html = arguments.html.iter().try_for_each(|path| write_page(&report, path));
    result?;
    json.and(html)
}

impl Document for Report {
    fn print(&self) {
        print_line(ssd::text(self));
    }

    fn page(&self) -> Page {
        ssd::page::page(self)
    }
}
