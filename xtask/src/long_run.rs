//! `cargo xtask test all`: runs every test, in [`parts`] whose results are kept in a [`journal`], so
//! that an interrupted run continues where it stopped.

mod fuzzing;
mod journal;
mod new_seeds;
mod parts;

use crate::clients::{self, TestTools};
use crate::pytest::Pytest;
use crate::released::{self, last_release};
use crate::steps::Steps;
use crate::unit::{self, UnitTests};
use crate::{cluster, workspace};
use anyhow::Result;
use journal::Journal;
use parts::{FileRange, Part, PartTests};
use std::path::Path;

pub fn part_names() -> Vec<String> {
    parts::all().into_iter().map(|part| part.name).collect()
}

/// Runs the parts of these names. Without names, runs those that have not passed on this commit.
pub fn run(steps: &mut Steps, names: &[String]) {
    let Some(mut journal) = steps.run_for_value("results of earlier parts", Journal::open) else {
        return;
    };

    let mut due = parts::all();
    if names.is_empty() {
        due.retain(|part| !journal.has_passed(&part.name));
    } else {
        due.retain(|part| names.contains(&part.name));
    }

    if let Err(error) = run_parts(steps, &due, &mut journal) {
        steps.run("the long run", || Err(error));
    }
    part_names().iter().for_each(|name| steps.note(journal.describe(name)));
}

fn run_parts(steps: &mut Steps, parts: &[Part], journal: &mut Journal) -> Result<()> {
    let starts_releases =
        |part: &Part| matches!(part.tests, PartTests::Clients(_) | PartTests::Cluster(_));
    let binaries = if parts.iter().any(starts_releases) {
        last_release::find_or_build(steps)?
    } else {
        released::compat_dir()
    };

    for part in parts {
        println!("\n##### part {}", part.name);
        let summary = steps.run_group(|steps| run_part(steps, part, &binaries));
        journal.record(&part.name, summary)?;
        println!("\n##### {}", journal.describe(&part.name));
    }
    Ok(())
}

/// `binaries` is the folder with the programs of the releases.
fn run_part(steps: &mut Steps, part: &Part, binaries: &Path) {
    let run_files = |steps: &mut Steps, pytest: Pytest, range: &FileRange| match range.selection() {
        Ok(selection) => {
            _ = pytest.variable("LOTE_COMPAT", binaries).run(steps, &part.name, &selection)
        }
        Err(error) => _ = steps.run(&part.name, || Err(error)),
    };

    match &part.tests {
        PartTests::Unit => unit::run(steps, UnitTests::All, &[]),
        PartTests::NewSeeds => new_seeds::run(steps),
        PartTests::Clients(range) => {
            let tools = TestTools::all(steps, &[]);
            if let Some(pytest) = clients::pytest(steps, clients::OLDEST, &tools) {
                run_files(steps, pytest.parallel("loadgroup"), range);
            }
        }
        PartTests::NewerClients => {
            let tools = TestTools::all(steps, &[]);
            clients::newer_generations(steps, &tools);
        }
        PartTests::Cluster(range) => {
            if let Some(pytest) = cluster::pytest(steps) {
                run_files(steps, pytest, range);
            }
        }
        PartTests::ReleasedFolders => released::open_data_folders(steps, released::commits()),
        PartTests::Lab => clients::real_lab(steps, &[]),
        PartTests::FuzzAndDeny => {
            fuzzing::run(steps);
            check_dependencies(steps);
        }
        PartTests::Rustdoc => _ = steps.run("links in comments", check_doc_links),
    }
}

/// This is not part of `verify`, because rustdoc cannot reuse clippy's work and takes minutes.
fn check_doc_links() -> Result<()> {
    let doc = ["doc", "--quiet", "--workspace", "--lib", "--no-deps", "--document-private-items"];
    // The comments are for maintainers, so a public item may link to a private one. Help texts
    // have bare URLs.
    let lints = "-D rustdoc::broken_intra_doc_links -A rustdoc::private_intra_doc_links \
                 -A rustdoc::bare_urls";
    workspace::run(workspace::cargo().args(doc).env("RUSTDOCFLAGS", lints))
}

/// Leaves out the advisories, because their database has to be downloaded.
fn check_dependencies(steps: &mut Steps) {
    const STEP: &str = "licences, bans and sources";
    if !workspace::has_cargo_command("deny") {
        return steps.skip(STEP, "cargo-deny is not installed");
    }

    let checks = ["deny", "check", "licenses", "bans", "sources"];
    steps.run(STEP, || workspace::run(workspace::cargo().args(checks)));
}
