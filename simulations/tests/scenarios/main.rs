//! The simulator's runs. They are one program, because each program would link the whole simulator
//! again.

mod clean_runs;
mod command;
mod copies;
mod mixed_faults;
mod planted_bugs;
mod raft;
mod reboots;
mod single_coordinator;
mod workflow;
