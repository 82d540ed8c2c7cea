//! `cargo xtask test`: which steps each suite has.

use crate::clients::{self, Others};
use crate::steps::Steps;
use crate::unit::{self, Crates};
use crate::{cluster, conformance, gate, released, workspace};

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Suite {
    /// What every change has to pass: some tests of every kind.
    Gate,
    /// The long run: every test.
    All,
    /// Unit tests, and the workflow with real clients.
    Quick,
    /// Unit tests of every crate, and house rules.
    Unit,
    /// The simulator's runs.
    Sim,
    /// End-to-end, with the real Python packages.
    Clients,
    /// Several hosts as network namespaces, and what goes wrong between them; needs root.
    Cluster,
    /// What worked with the releases: their own client tests, and folders that they have written.
    Released,
    /// The Debian package in a virtual machine with systemd, NFS and reboots; needs root and qemu.
    Lab,
}

/// Runs a suite; `more` goes to its test runners.
pub fn run(steps: &mut Steps, suite: Suite, more: &[String]) {
    if matches!(suite, Suite::Gate | Suite::Quick) && !more.is_empty() {
        let hint = format!("cargo xtask test clients -- {}", more.join(" "));
        steps.run("arguments", || {
            anyhow::bail!("arguments after `--` need one kind of tests, as in `{hint}`")
        });
        return;
    }
    if !steps.run("build of lote", || workspace::build_lote(&[])) {
        return;
    }
    match suite {
        Suite::Gate => {
            unit::run_without(steps, Crates::All, gate::LONG_UNIT_TESTS, &[]);
            clients::gate(steps);
            cluster::run(steps, &gate::CLUSTER_TESTS.map(str::to_owned), &[]);
            released::folders(steps);
            check_conformance(steps);
        }
        Suite::All => {
            unit::run(steps, Crates::All, more);
            let others = Others::all(steps, more);
            clients::run(steps, &others, more);
            cluster::run(steps, &[], more);
            released::folders(steps);
            released::client_tests(steps, &others, more);
            clients::real_lab(steps, more);
            if more.is_empty() {
                check_conformance(steps);
            }
        }
        Suite::Quick => {
            unit::run(steps, Crates::Others, &[]);
            clients::quick(steps);
        }
        Suite::Unit => unit::run(steps, Crates::Others, more),
        Suite::Sim => unit::run(steps, Crates::Simulator, more),
        Suite::Clients => {
            let others = Others::all(steps, more);
            clients::run(steps, &others, more);
        }
        Suite::Cluster => cluster::run(steps, &[], more),
        Suite::Lab => clients::real_lab(steps, more),
        Suite::Released => {
            released::folders(steps);
            let others = Others::all(steps, more);
            released::client_tests(steps, &others, more);
        }
    }
}

fn check_conformance(steps: &mut Steps) {
    if workspace::has_cargo_command("nextest") {
        steps.run("conformance", conformance::check);
    } else {
        steps.note("docs/development/conformance.md was not compared: cargo-nextest is not installed");
    }
}
