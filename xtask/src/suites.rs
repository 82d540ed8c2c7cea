//! `cargo xtask test`: which steps each suite has.

use crate::clients::{self, TestTools};
use crate::steps::Steps;
use crate::unit::{self, UnitTests};
use crate::{cluster, conformance, long_run, released, selection, shared_build, workspace};

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Suite {
    /// Unit tests, the simulator, and one end-to-end test of each main feature.
    Short,
    /// What every change has to pass: `short`, then `rest-of-ci`.
    Ci,
    /// The tests that `ci` adds to `short`, which has to have run before.
    RestOfCi,
    /// The long run: every test, in parts. It leaves out the parts that have passed on this commit.
    All,
    /// Unit tests of every crate, and house rules.
    Unit,
    /// The simulator's runs.
    Sim,
    /// End-to-end, with the real Python packages.
    Clients,
    /// Several hosts as network namespaces, and what goes wrong between them; needs root.
    Cluster,
    /// The larger data folders and the backups of all releases.
    Released,
    /// The Debian package in a virtual machine with systemd, NFS and reboots; needs root and qemu.
    Lab,
}

/// Runs a suite. `parts` selects parts of the long run; `extra_args` goes to the test runners.
pub fn run(steps: &mut Steps, suite: Suite, parts: &[String], extra_args: &[String]) {
    if suite != Suite::All && !parts.is_empty() {
        steps.run("arguments", || anyhow::bail!("only `cargo xtask test all` takes --part"));
        return;
    }
    if matches!(suite, Suite::Short | Suite::Ci | Suite::RestOfCi | Suite::All)
        && !extra_args.is_empty()
    {
        let hint = format!("cargo xtask test clients -- {}", extra_args.join(" "));
        steps.run("arguments", || {
            anyhow::bail!("arguments after `--` need one kind of tests, as in `{hint}`")
        });
        return;
    }

    let is_built = if matches!(suite, Suite::Short | Suite::Ci | Suite::All) {
        steps.run("build of lote and the tests", || {
            conformance::delete_results()?;
            workspace::build_lote_and_tests()
        })
    } else {
        steps.run("build of lote", workspace::build_lote)
    };
    if !is_built {
        return;
    }

    match suite {
        Suite::Short => short(steps),
        Suite::Ci => {
            short(steps);
            rest_of_ci(steps);
        }
        Suite::RestOfCi => rest_of_ci(steps),
        Suite::All => long_run::run(steps, parts),
        Suite::Unit => unit::run(steps, UnitTests::WithoutSimulator, extra_args),
        Suite::Sim => unit::run(steps, UnitTests::Simulator, extra_args),
        Suite::Clients => {
            let tools = TestTools::all(steps, extra_args);
            clients::run(steps, &tools, extra_args);
        }
        Suite::Cluster => cluster::run_alone(steps, &[], extra_args),
        Suite::Lab => clients::real_lab(steps, extra_args),
        Suite::Released => released::open_data_folders(steps, released::commits()),
    }
}

fn short(steps: &mut Steps) {
    unit::run(steps, UnitTests::Short, &[]);
    clients::short(steps);
    cluster::run_alone(steps, selection::SHORT_CLUSTER_TESTS, &[]);
}

fn rest_of_ci(steps: &mut Steps) {
    steps.run("one build for the demo, the tests and the simulator", shared_build::check);
    unit::run(steps, UnitTests::RestOfCi, &[]);
    clients::rest_of_ci(steps);
    cluster::run_side_by_side(steps, selection::CI_CLUSTER_TESTS);
    cluster::run_alone(steps, selection::CI_CLUSTER_TESTS_ALONE, &[]);
    // The client tests have opened a small folder of every release.
    released::open_data_folders(steps, released::commits().next_back());
    check_conformance(steps);
}

fn check_conformance(steps: &mut Steps) {
    if workspace::has_cargo_command("nextest") {
        steps.run("conformance", conformance::check);
    } else {
        steps.note(
            "docs/development/conformance.md was not compared: cargo-nextest is not installed",
        );
    }
}
