//! Tests the state machine against the scenarios in the behaviour specs. Each test is named after
//! its scenario's table row.

mod applications;
mod arrays;
mod attempts;
mod autoscale;
mod awaited_copies;
mod corner_cases;
mod dependencies;
mod draining;
mod faults;
mod gangs;
mod holds;
mod jobs;
mod managers_and_auto_pools;
mod members;
mod nodes;
mod outputs;
mod pools;
mod prepare_release;
mod random;
mod reboots;
mod reference;
mod replay;
mod schedules;
mod start_conditions;
mod stuck;
mod tasks;
mod times;
mod version;
