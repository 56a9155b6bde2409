//! A self-contained HTML report: a verdict, facts, and sections with tables and charts. It uses no network and no
//! scripts.
//!
//! A page is built from values, never from HTML strings. All text is escaped when it is rendered.

mod chart;
mod figure;
mod html;
mod svg;

pub use figure::{
    Bar, Bars, Curve, Figure, HeatMap, Knee, KneeSeries, Line, Lines, Load, Matrix, MatrixCell, MatrixRow,
    Percentiles, Picture, Scale, Span, Threshold,
};

use crate::measure::table::{Table, Tone};

/// A report page.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Page {
    /// The window title and top heading.
    pub title: String,
    /// The line below the title: what was measured, where and when.
    pub subtitle: String,
    /// The conclusion, shown first.
    pub verdict: Option<Verdict>,
    /// The conditions of the measurement.
    pub facts: Vec<Fact>,
    /// The sections in order, each with an entry in the table of contents.
    pub sections: Vec<Section>,
    /// The last line, which names the tool and its input.
    pub footer: String,
}

/// The conclusion of a report, with its reasons.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Verdict {
    /// Good, bad or a warning.
    pub tone: Tone,
    /// One line: `Fit for Kubernetes of 1,000 nodes`.
    pub headline: String,
    /// One sentence each.
    pub reasons: Vec<String>,
    /// The key results, in large type: `p99 at 64 writers` and `2.1 ms`.
    pub figures: Vec<Fact>,
}

/// A name and a value.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Fact {
    /// The name.
    pub name: String,
    /// The value, as text.
    pub value: String,
    /// Why the fact matters. Empty if that is obvious.
    pub why: String,
    /// How to highlight the value.
    pub tone: Tone,
}

impl Fact {
    /// A fact with no explanation and a plain tone.
    pub fn new(name: impl Into<String>, value: impl Into<String>) -> Fact {
        Fact { name: name.into(), value: value.into(), ..Fact::default() }
    }

    /// Sets the explanation.
    #[must_use]
    pub fn why(mut self, why: impl Into<String>) -> Fact {
        self.why = why.into();
        self
    }

    /// Sets the tone.
    #[must_use]
    pub fn tone(mut self, tone: Tone) -> Fact {
        self.tone = tone;
        self
    }
}

/// A titled part of a page.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Section {
    /// The link anchor: lower-case letters, digits and hyphens.
    pub id: String,
    /// The heading. If possible, it states the finding rather than the topic.
    pub title: String,
    /// The contents, from top to bottom.
    pub blocks: Vec<Block>,
}

impl Section {
    /// An empty section.
    pub fn new(id: impl Into<String>, title: impl Into<String>) -> Section {
        Section { id: id.into(), title: title.into(), blocks: Vec::new() }
    }

    /// Appends a block.
    #[must_use]
    pub fn with(mut self, block: impl Into<Block>) -> Section {
        self.blocks.push(block.into());
        self
    }

    /// Appends any number of blocks, such as an optional one.
    #[must_use]
    pub fn with_all(self, blocks: impl IntoIterator<Item = impl Into<Block>>) -> Section {
        blocks.into_iter().fold(self, Section::with)
    }
}

/// An element of a section.
#[derive(Clone, Debug, PartialEq)]
pub enum Block {
    /// A paragraph.
    Text(String),
    /// A highlighted finding.
    Note(Tone, String),
    /// A list of facts.
    Facts(Vec<Fact>),
    /// A table.
    Table(Table),
    /// A chart with its title and its data table.
    Figure(Box<Figure>),
}

/// Implements `From` for each source type of a target type.
macro_rules! conversions {
    ($target:ty: $($source:ty => $convert:expr),*) => {$(
        impl From<$source> for $target {
            fn from(source: $source) -> $target {
                $convert(source)
            }
        }
    )*};
}

conversions!(Block: String => Block::Text, Vec<Fact> => Block::Facts, Table => Block::Table);
conversions!(Block: &str => |text: &str| Block::Text(text.to_owned()));
conversions!(Block: Figure => |figure| Block::Figure(Box::new(figure)));
conversions!(Picture: Percentiles => Picture::Percentiles, HeatMap => Picture::HeatMap, Knee => Picture::Knee);
conversions!(Picture: Matrix => Picture::Matrix, Bars => Picture::Bars, Lines => Picture::Lines);
