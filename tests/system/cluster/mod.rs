//! Tests that need several members, each in its own process.

mod backups;
mod bootstrap;
mod checked;
mod corruption;
mod counters;
mod hand_over;
mod lease_time;
mod manual;
mod outages;
mod peer_names;
mod peer_pages;
mod reconfiguration;
mod repair;
mod restored;
mod snapshots;
mod verdicts;
mod versions;
