//! A report as lines of text.

use base::text::{byte_size, count};
use chrono::{DateTime, Local};

use super::report::{ClientRow, Name, Prefix, Report, Slow};
use crate::cli::align;
use crate::ctl::commands::limit;

const KEYS: &str = "q quit   sort clients: r requests  b bytes  t time  w watchers  l lag   c connections";

/// With a height, the lines are a live screen: they fit, and have the failures and the keys too.
pub(super) fn lines(report: &Report, height: Option<usize>) -> Vec<String> {
    let mut lines = summary(report);
    let mut tables =
        vec![prefixes(&report.prefixes), clients(report.clients.as_deref()), slow_requests(report)];
    if !report.limits.is_empty() {
        tables.insert(2, limit::table(&report.limits));
    }
    if let Some(height) = height {
        lines.extend(report.failures());
        lines.push(KEYS.to_owned());
        while lines.len() + tables.iter().map(|table| 1 + table.len()).sum::<usize>() > height {
            let Some(longest) =
                tables.iter_mut().filter(|table| table.len() > 1).max_by_key(|table| table.len())
            else {
                break;
            };
            longest.pop();
        }
    }
    for table in tables {
        lines.push(String::new());
        lines.extend(table);
    }
    lines
}

fn summary(report: &Report) -> Vec<String> {
    let members = match (report.members_asked, report.members_in_cluster) {
        (asked, Some(all)) if all > report.endpoints.len() => {
            format!("{asked} of {all} members (--cluster asks all)")
        }
        (asked, Some(all)) if all > asked => format!("{asked} of {all} members"),
        (1, _) => "1 member".to_owned(),
        (asked, _) => format!("{asked} members"),
    };
    let [reads, read_bytes, writes, write_bytes] = rates(&report.total);
    vec![
        format!("{}   {members}   revision {}", Local::now().format("%H:%M:%S"), report.revision),
        format!("{reads} reads/s ({read_bytes}/s)   {writes} writes/s ({write_bytes}/s)"),
    ]
}

fn rates(row: &Prefix) -> [String; 4] {
    let (read_bytes, write_bytes) = (bytes(row.read_bytes_per_second), bytes(row.write_bytes_per_second));
    [rate(row.reads_per_second), read_bytes, rate(row.writes_per_second), write_bytes]
}

fn prefixes(rows: &[Prefix]) -> Vec<String> {
    let row = |row: &Prefix| {
        let prefix = if row.prefix.is_empty() { "(all other keys)" } else { &row.prefix };
        [&rates(row)[..], &[name(row.top_client.as_ref()), prefix.to_owned()]].concat()
    };
    let head = ["READS/S", "BYTES/S", "WRITES/S", "BYTES/S", "TOP CLIENT", "PREFIX"];
    align(&head, 4, rows.iter().map(row).collect())
}

fn clients(rows: Option<&[ClientRow]>) -> Vec<String> {
    let Some(rows) = rows else { return vec!["Only the root role sees clients.".to_owned()] };
    let row = |row: &ClientRow| {
        vec![
            rate(row.requests_per_second),
            rate(row.errors_per_second),
            bytes(row.received_bytes_per_second),
            bytes(row.sent_bytes_per_second),
            format!("{:.2}", row.calls_in_flight),
            count(row.connections.into()),
            count(row.watchers),
            count(row.watch_lag_revisions),
            name(Some(&row.name)),
        ]
    };
    let head = ["REQ/S", "ERR/S", "IN/S", "OUT/S", "TIME", "CONNS", "WATCHERS", "LAG", "CLIENT"];
    align(&head, 8, rows.iter().map(row).collect())
}

fn slow_requests(report: &Report) -> Vec<String> {
    if report.slow_requests.is_empty() {
        return vec![format!("No request took longer than {}.", millis(report.slow_threshold_us))];
    }
    let row = |slow: &Slow| {
        let time = DateTime::from_timestamp_millis(slow.time_ms).unwrap_or_default().with_timezone(&Local);
        let format = if time.date_naive() == Local::now().date_naive() { "%H:%M:%S" } else { "%b %d %H:%M" };
        let phases = [slow.total_us, slow.queue_us, slow.sync_us, slow.apply_us, slow.send_us].map(millis);
        let request = format!("{} {}", slow.method, slow.key);
        [&[time.format(format).to_string()][..], &phases, &[name(slow.client.as_ref()), request]].concat()
    };
    let head = ["SLOW AT", "TOOK", "QUEUE", "SYNC", "APPLY", "SEND", "CLIENT", "REQUEST"];
    align(&head, 6, report.slow_requests.iter().map(row).collect())
}

fn name(name: Option<&Name>) -> String {
    match name {
        None => "-".to_owned(),
        Some(Name { address, user }) if user.is_empty() => address.clone(),
        Some(Name { address, user }) => format!("{user}@{address}"),
    }
}

fn rate(rate: f64) -> String {
    if rate > 0.0 && rate < 10.0 { format!("{rate:.1}") } else { count(rate.round() as u64) }
}

fn bytes(rate: f64) -> String {
    byte_size(rate.round() as u64)
}

fn millis(micros: u64) -> String {
    let millis = micros as f64 / 1000.0;
    if micros > 0 && millis < 10.0 { format!("{millis:.1}ms") } else { format!("{millis:.0}ms") }
}
