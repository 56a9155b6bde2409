//! Formats a report, and the single row of `hashkv` and `snapshot status`.

use std::path::Path;

use base::text::byte_size;
use serde::Serialize;

use super::report::{Database, Finding, Log, Report, Tree, Verdict, remedy};
use crate::cli::{Exit, Format, Invocation, draw};

pub(super) fn row_format(invocation: &Invocation<'_>) -> Result<Format, Exit> {
    match Format::parse(invocation.flags.text("write-out"))? {
        Format::Protobuf => Err(Format::Protobuf.unsupported()),
        format => Ok(format),
    }
}

/// `format` is from [`row_format`].
pub(super) fn row(
    format: Format,
    value: &impl Serialize,
    head: &[&str],
    cells: Vec<String>,
    fields: impl Iterator<Item = (&'static str, String)>,
) -> String {
    match format {
        Format::Json => json(value),
        Format::Table => draw(head, &[cells]),
        Format::Fields => fields.map(|(name, value)| format!("\"{name}\" : {value}\n")).collect(),
        Format::Simple | Format::Protobuf => cells.join(", ") + "\n",
    }
}

pub(super) fn check(report: &Report, format: Format) -> String {
    #[derive(Serialize)]
    struct Check<'a> {
        path: &'a Path,
        verdict: Verdict,
        findings: &'a [Finding],
    }
    match format {
        Format::Json => {
            json(&Check { path: &report.path, verdict: report.verdict, findings: &report.findings })
        }
        _ => findings(report),
    }
}

/// The contents of the files, the findings and the verdict.
pub(super) fn inspect(report: &Report, format: Format) -> String {
    if format == Format::Json {
        return json(report);
    }
    let mut out = String::new();
    if let Some(found) = &report.database {
        database(&mut out, found);
    }
    if let Some(found) = &report.log {
        log(&mut out, found);
    }
    out + &findings(report)
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("plain data always serializes") + "\n"
}

fn name_in_json(variant: &impl Serialize) -> String {
    json(variant).trim_matches(['"', '\n']).to_owned()
}

fn findings(report: &Report) -> String {
    let mut out = String::new();
    for Finding { severity, file, page, offset, reason, remedy } in &report.findings {
        let severity = name_in_json(severity);
        let page = page.map_or_else(String::new, |page| format!(" page {page}"));
        let offset = offset.map_or_else(String::new, |offset| format!(" offset {offset}"));
        out += &format!("{severity}: {}{page}{offset}: {reason}\n", file.display());
        out += &format!("    {remedy}\n");
    }
    let verdict = match report.verdict {
        Verdict::Sound => "sound",
        Verdict::Damaged if report.findings.iter().any(|finding| finding.remedy == remedy::IMPORT) => {
            "an etcd data directory, not checked"
        }
        Verdict::Damaged => "damaged",
        Verdict::Unknown => "could not tell",
    };
    out += &format!("{}: {verdict}\n", report.path.display());
    out
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

fn database(out: &mut String, found: &Database) {
    *out += &format!("database {} ({})\n", found.file.display(), byte_size(found.file_bytes));
    let head =
        ["meta_page", "generation", "pages", "revision", "compact_revision", "applied_index", "applied_term"];
    let rows = found.metas.iter().enumerate().map(|(slot, meta)| {
        let mut row = vec![slot.to_string()];
        match meta {
            None => row.extend(["unreadable"].into_iter().chain(["-"; 5]).map(str::to_owned)),
            Some(meta) => row.extend([
                meta.generation.to_string(),
                meta.pages.to_string(),
                meta.revision.to_string(),
                meta.compact_revision.to_string() + if meta.compaction_pending { " (pending)" } else { "" },
                meta.applied_index.to_string(),
                meta.applied_term.to_string(),
            ]),
        }
        row
    });
    out.push_str(&draw(&head, &rows.collect::<Vec<_>>()));
    if let Some(found) = &found.tree {
        tree(out, found);
    }
}

fn tree(out: &mut String, found: &Tree) {
    let head = ["bucket", "entries", "live", "pages", "bytes", "fill", "large_values"];
    let rows = found.buckets.iter().map(|bucket| {
        let fill = (bucket.bytes * 100).checked_div(bucket.pages * 4096);
        vec![
            bucket.name.to_owned(),
            bucket.entries.to_string(),
            // In other buckets, the weight of an entry does not mean that it is live.
            if bucket.name == "keys" { bucket.live.to_string() } else { "-".to_owned() },
            bucket.pages.to_string(),
            bucket.bytes.to_string(),
            fill.map_or_else(|| "-".to_owned(), |fill| format!("{fill} %")),
            bucket.runs.to_string(),
        ]
    });
    out.push_str(&draw(&head, &rows.collect::<Vec<_>>()));
    let Tree { pages, free_pages, holes, longest_hole_pages, free_pages_at_end, bytes_behind, .. } = found;
    let Tree { records, extents, dropped_records, .. } = found;
    *out += &format!(
        "{free_pages} of {pages} pages are free, in {holes} holes, the longest of {longest_hole_pages}; \
         {free_pages_at_end} of them at the end, {bytes_behind} bytes behind the last page\n\
         history: {records} records in {extents} extents, {dropped_records} of them dropped by compaction\n"
    );
}

fn log(out: &mut String, found: &Log) {
    *out += &format!("log {}\n", found.dir.display());
    if let (Some(member), Some(cluster)) = (&found.member_id, &found.cluster_id) {
        *out += &format!("member {member} of cluster {cluster}\n");
    }
    if let (Some(start), Some(last)) = (found.start_index, found.last_index) {
        *out += &format!(
            "entries after index {start} up to {last}, segments from {} on\n",
            or_dash(found.oldest_needed)
        );
    }
    if let Some(state) = &found.hard_state {
        *out += &format!("term {}, vote for {}, commit index {}\n", state.term, state.vote, state.commit);
    }
    let head = [
        "segment",
        "state",
        "frames",
        "entries",
        "first_index",
        "last_index",
        "sequence",
        "watermark",
        "oldest_needed",
        "used",
        "file_bytes",
    ];
    let rows = found.segments.iter().map(|segment| {
        vec![
            segment.id.to_string(),
            name_in_json(&segment.state),
            segment.frames.to_string(),
            segment.entries.to_string(),
            or_dash(segment.first_index),
            or_dash(segment.last_index),
            segment.sequence.to_string(),
            segment.watermark.to_string(),
            segment.oldest_needed.to_string(),
            segment.used_bytes.to_string(),
            segment.file_bytes.to_string(),
        ]
    });
    out.push_str(&draw(&head, &rows.collect::<Vec<_>>()));
    for (what, files) in [("spare", &found.spares), ("unfinished", &found.unfinished)] {
        for file in files {
            *out += &format!("{what}: {}\n", file.display());
        }
    }
}
