//! Store and WAL together on one fake disk: acknowledged entries survive every power cut and disk failure.

mod disk_failures;
mod member;
mod power_cuts;
