//! Tests that need several members, each a process. `GRAVEN_BIN` names the program.

mod outages;
mod repair;
mod snapshots;
