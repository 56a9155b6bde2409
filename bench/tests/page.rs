//! The structure of a page, which links and scripts may rely on regardless of the style.

use std::time::Duration;

use bench::measure::report::{
    Bar, Bars, Block, Curve, Fact, Figure, HeatMap, Knee, KneeSeries, Line, Lines, Load, Matrix, Page,
    Percentiles, Picture, Scale, Section, Span, Threshold, Verdict,
};
use bench::measure::{Align, Latencies, Summary, Table, Timeline, Tone};

fn pictures() -> Vec<(&'static str, Picture)> {
    let mut timeline = Timeline::new();
    let mut latencies = Latencies::new();
    for number in 1..500_u64 {
        timeline.record_at(Duration::from_millis(number * 20), Duration::from_micros(number));
        latencies.record(Duration::from_micros(number));
    }
    let curve = Curve { name: "one".to_owned(), latencies };
    vec![
        ("percentiles", Percentiles { curves: vec![curve], ..Percentiles::default() }.into()),
        ("heat map", HeatMap { timeline, ..HeatMap::default() }.into()),
        // Empty data must give an empty frame, not a panic.
        ("no percentiles", Percentiles::default().into()),
        ("no heat map", HeatMap::default().into()),
        ("no knee", Knee::default().into()),
        ("no matrix", Matrix::default().into()),
        ("no bars", Bars::default().into()),
        ("no lines", Lines::default().into()),
    ]
}

fn page() -> Page {
    let mut table = Table::new([("for", Align::Left), ("found", Align::Right)]);
    table.row(["5,000 nodes", "2.4 ms"]);
    let mut pictured = Section::new("pictures", "Pictures");
    for (title, picture) in pictures() {
        pictured = pictured.with(Figure::new(title, picture));
    }
    Page {
        title: "A disk".to_owned(),
        subtitle: "measured".to_owned(),
        verdict: Some(Verdict { tone: Tone::Bad, headline: "Unfit".to_owned(), ..Verdict::default() }),
        facts: vec![Fact::new("device", "vda").why("because")],
        sections: vec![
            Section::new("first", "First").with("a paragraph").with(table),
            Section::new("second", "Second").with(Block::Note(Tone::Warn, "look".to_owned())),
            pictured,
        ],
        footer: "made by hand".to_owned(),
    }
}

/// The structural tags, excluding those inside charts.
fn outline(html: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut pictured = false;
    for tag in html.split('<').skip(1) {
        let tag = tag.split('>').next().unwrap_or_default();
        match tag.split(' ').next().unwrap_or_default() {
            "svg" => pictured = true,
            "/svg" => pictured = false,
            "main" | "header" | "nav" | "section" | "figure" | "footer" | "h1" | "h2" if !pictured => {
                found.push(tag.to_owned());
            }
            _ => {}
        }
    }
    found
}

#[test]
fn the_outline_keeps_its_anchors() {
    let mut expected = [
        "main",
        "header",
        "h1",
        "section class=\"verdict bad\" id=\"answer\"",
        "nav aria-label=\"Contents\"",
        "section id=\"first\"",
        "h2",
        "section id=\"second\"",
        "h2",
        "section id=\"pictures\"",
        "h2",
    ]
    .map(str::to_owned)
    .to_vec();
    expected.extend((1..=pictures().len()).map(|number| format!("figure id=\"figure-{number}\"")));
    expected.push("footer".to_owned());
    assert_eq!(outline(&page().html()), expected);
}

#[test]
fn it_is_one_file_without_scripts() {
    let html = page().html();
    assert!(html.starts_with("<!doctype html>\n<html lang=\"en\">"));
    for foreign in ["<script", "http:", "https:", "url(", "@import", "src=", "onload"] {
        assert!(!html.contains(foreign), "{foreign}");
    }
    assert!(html.contains("prefers-color-scheme: dark") && html.contains("@media print"));
}

#[test]
fn every_chart_has_two_widths_and_a_description() {
    let html = page().html();
    // All figures except the matrix, which is a table.
    let drawn = pictures().len() - 1;
    assert_eq!(html.matches("<svg class=\"wide\"").count(), drawn);
    assert_eq!(html.matches("<svg class=\"narrow\"").count(), drawn);
    assert_eq!(html.matches("<details>").count(), drawn);
    assert_eq!(html.matches("<desc>").count(), 2 * drawn);
    assert!(!html.contains("NaN") && !html.contains("inf\""), "all coordinates are finite");
}

#[test]
fn every_tag_is_closed() {
    assert_tags_are_closed(&page().html());
}

fn assert_tags_are_closed(html: &str) {
    let mut open = Vec::new();
    for tag in html.split('<').skip(1) {
        let (tag, _) = tag.split_once('>').expect("a tag ends");
        let name = tag.split([' ', '\n']).next().unwrap_or_default();
        let empty = tag.ends_with('/') || ["!doctype", "meta", "link"].contains(&name);
        match name.strip_prefix('/') {
            Some(closed) => assert_eq!(open.pop(), Some(closed), "in {tag}"),
            None if !empty => open.push(name),
            None => {}
        }
    }
    assert!(open.is_empty(), "{open:?}");
}

/// The figure of a picture, without the page around it.
fn figure(picture: impl Into<Picture>) -> String {
    let sections = vec![Section::new("only", "Only").with(Figure::new("title", picture))];
    let html = Page { sections, ..Page::default() }.html();
    html[html.find("<figure").expect("a figure")..html.find("</section>").expect("its end")].to_owned()
}

/// Bars, lines and a knee that have `text` and both values wherever one fits.
fn pictures_of(text: &str, scale: Scale, [a, b]: [f64; 2]) -> [Picture; 3] {
    let text = || text.to_owned();
    let thresholds = || vec![Threshold { at: a, label: text() }];
    let bars = vec![Bar { name: text(), value: b, range: Some((a, b)), tone: Tone::Good }];
    let lines = vec![Line { name: text(), points: vec![(a, b), (b, a)] }];
    let spans = vec![Span { from: a, to: b, label: text() }];
    let load = |per_second, p99_us| Load {
        label: text(),
        per_second,
        latency: Summary { p99_us, ..Summary::default() },
    };
    let series = vec![KneeSeries { name: text(), loads: vec![load(a, b), load(b, a)], knee: Some(0) }];
    [
        Bars { unit: text(), bars, thresholds: thresholds(), scale }.into(),
        Lines { x: text(), unit: text(), scale, lines, spans, thresholds: thresholds() }.into(),
        Knee { unit: text(), series }.into(),
    ]
}

#[test]
fn any_values_give_a_small_chart() {
    let values = [f64::NAN, f64::INFINITY, f64::MIN, -1.0, 0.0, 5e-324, 7.0, 1e15, f64::MAX];
    for (number, a) in values.into_iter().enumerate() {
        for (b, scale) in values[number..].iter().flat_map(|b| [(*b, Scale::Linear), (*b, Scale::Log)]) {
            for html in pictures_of("us", scale, [a, b]).map(figure) {
                let chart = &html[..html.rfind("</svg>").unwrap()];
                assert!(html.len() < 30_000 && !chart.contains("NaN"), "{a} and {b}: {html}");
                assert!(!chart.contains("=\"-"), "{a} and {b} are outside the chart: {html}");
            }
        }
    }
}

#[test]
fn text_in_charts_stays_text() {
    let text = "</svg><b>&lt; fill=\"#000000\"\0";
    for html in pictures_of(text, Scale::Linear, [1.0, 2.0]).map(figure) {
        assert_tags_are_closed(&html);
        assert!(html.contains(">&lt;/svg&gt;&lt;b&gt;&amp;lt; fill=&quot;#000000&quot; </text>"), "{html}");
        assert!(!html.contains("<b>") && !html.contains("=\"#"), "colors come from the style sheet: {html}");
    }
    for html in pictures_of(&"\u{e4}".repeat(500), Scale::Log, [1.0, 2.0]).map(figure) {
        assert!(html.contains("\u{e4}\u{2026}</text>"), "{html}");
    }
}

#[test]
fn lines_show_marks_and_a_distant_ceiling() {
    let html = figure(Lines {
        x: "seconds".to_owned(),
        unit: "MiB/s".to_owned(),
        lines: vec![Line { name: "commits".to_owned(), points: vec![(1.0, 70.0), (9.0, 7.0)] }],
        spans: vec![Span { from: 5.0, to: 5.0, label: "the rate fell".to_owned() }],
        thresholds: vec![Threshold { at: 1000.0, label: "ceiling".to_owned() }],
        ..Lines::default()
    });
    for part in
        [">the rate fell<", "class=\"edge\"", ">ceiling<", "class=\"bound\"", ">1,000<", ">MiB/s</text>"]
    {
        assert_eq!(html.matches(part).count(), 2, "{part} in {html}");
    }
    assert!(html.contains("<li><i class=\"s1\"></i>commits</li>"), "{html}");
}

#[test]
fn a_day_by_the_second_stays_small() {
    let seconds = || (0..86_400).map(f64::from);
    let value = |second: f64| if second % 2.0 == 0.0 { second % 977.0 } else { f64::NAN };
    let html = figure(Lines {
        lines: vec![Line { name: "rate".to_owned(), points: seconds().map(|at| (at, value(at))).collect() }],
        spans: seconds()
            .step_by(9)
            .map(|at| Span { from: at, to: at + 1.0, label: at.to_string() })
            .collect(),
        ..Lines::default()
    });
    assert!(html.len() < 200_000, "{}", html.len());
}
