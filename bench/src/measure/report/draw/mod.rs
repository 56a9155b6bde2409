//! Draws charts as inline SVG, each in a wide and a narrow version. The style sheet shows the one that fits.
//!
//! Colors are CSS classes, so dark mode and print use the same SVG. Text widths are estimated for the widest common
//! font, so that no font is clipped.

mod bars;
mod heat_map;
mod knee;
mod lines;
mod plot;
mod svg;

use super::figure::{Figure, Picture};

/// The screen width that a chart is drawn for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Viewport {
    /// Desktop and print.
    Wide,
    /// Phones.
    Narrow,
}

impl Viewport {
    pub(super) fn width(self) -> f64 {
        match self {
            Viewport::Wide => 760.0,
            Viewport::Narrow => 350.0,
        }
    }

    fn class(self) -> &'static str {
        match self {
            Viewport::Wide => "wide",
            Viewport::Narrow => "narrow",
        }
    }
}

/// Both versions of a figure's chart. Empty for a matrix, which is an HTML table.
pub(super) fn pictures(figure: &Figure, number: usize) -> String {
    let picture = |viewport: Viewport| {
        let drawn = match &figure.picture {
            Picture::Percentiles(picture) => lines::draw_percentiles(picture, viewport),
            Picture::HeatMap(picture) => heat_map::draw(picture, viewport),
            Picture::Knee(picture) => knee::draw(picture, viewport),
            Picture::Bars(picture) => bars::draw(picture, viewport),
            Picture::Lines(picture) => lines::draw(picture, viewport),
            Picture::Matrix(_) => return None,
        };
        let id = format!("f{number}-{}", viewport.class());
        Some(drawn.finish(&id, viewport.class(), &figure.title, &figure.caption))
    };
    [Viewport::Wide, Viewport::Narrow].into_iter().filter_map(picture).collect()
}
