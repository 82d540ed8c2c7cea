//! Which end-to-end tests the gate runs. The long run has all of them.

pub const LONG_CLIENT_TESTS: &[&str] = &["test_packages.py"];
pub const NEWEST_SDK_TESTS: [&str; 1] = ["test_workflow.py"];
pub const CLUSTER_TESTS: [&str; 1] = ["test_kills.py"];
