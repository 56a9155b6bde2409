//! Tests that need several members, each a process. `GRAVEN_BIN` names the program.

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
