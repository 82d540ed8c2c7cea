//! Tests the state machine against the scenarios in the behaviour specs. Each test is named after
//! its scenario's table row.

mod applications;
mod arrays;
mod attempts;
mod autoscale;
mod chores;
mod corners;
mod dependencies;
mod draining;
mod faults;
mod gangs;
mod holds;
mod jobs;
mod members;
mod nodes;
mod outputs;
mod pools;
mod random;
mod reboots;
mod reference;
mod replay;
mod schedules;
mod special;
mod start;
mod stuck;
mod tasks;
mod times;
mod version;
