//! Tests of remotes and temporary hosts.
