//! The metrics of limits. They name a limit by its id, because the metrics port tells no keys and no users.

use server_base::admin_api::gravenpb::{LimitStatus, LimitUsage};

/// A name, a type, a help text, and the value for one bound.
type Family = (&'static str, &'static str, &'static str, fn(&LimitUsage) -> u64);

const FAMILIES: [Family; 3] = [
    ("graven_limit_max", "gauge", "A bound of a limit.", |usage| usage.bound.unwrap_or_default().max),
    ("graven_limit_used", "gauge", "The size or the cluster's rate under a bound.", |usage| usage.used),
    ("graven_limit_rejected_total", "counter", "Requests that this member rejected for a bound.", |usage| {
        usage.rejected_here
    }),
];

pub(crate) fn render_limits(limits: &[LimitStatus], text: &mut String) {
    if limits.is_empty() {
        return;
    }
    for (name, kind, help, value) in FAMILIES {
        *text += &format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
        for LimitStatus { id, usage, .. } in limits {
            for usage in usage {
                let measure = features::limiter::measure_name(usage.bound.unwrap_or_default().measure());
                *text += &format!("{name}{{id=\"{id}\",measure=\"{measure}\"}} {}\n", value(usage));
            }
        }
    }
}
