//! Tests that need several members, each a process. `GRAVEN_BIN` names the program.

mod bootstrap;
mod corruption;
mod hand_over;
mod lease_time;
mod manual;
mod outages;
mod reconfiguration;
mod verdicts;
mod versions;
