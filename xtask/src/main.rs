//! `cargo xtask`: the repository's development tasks other than building.
//!
//! Each step prints its command before running it, and every call ends with a summary of times.
//! `verify` only checks; `fix` changes files. The only state is in `target/`: virtual environments,
//! temporary data, and the results of the long run.

mod bench;
mod clients;
mod cluster;
mod conformance;
mod disk_space;
mod dist;
mod ignored;
mod isolation;
mod long_run;
mod package;
mod prerequisites;
mod pytest;
mod released;
mod selection;
mod shared_build;
mod site;
mod sources;
mod steps;
mod suites;
mod tidy;
mod unit;
mod workspace;

use anyhow::Result;
use clap::{Parser, Subcommand};
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use steps::Steps;
use suites::Suite;

#[derive(Debug, Parser)]
#[command(name = "cargo xtask", about = "Test, measure and check Lote")]
struct XtaskArguments {
    #[command(subcommand)]
    task: XtaskCommand,
}

#[derive(Debug, Subcommand)]
enum XtaskCommand {
    /// Runs the tests.
    Test {
        #[arg(value_enum, default_value = "short")]
        suite: Suite,
        /// Runs only these parts of `all`, even if they have passed.
        #[arg(long = "part", value_name = "NAME", value_delimiter = ',', value_parser = parse_part)]
        parts: Vec<String>,
        /// Handed on to the test runner: `cargo xtask test clients -- -k blob`.
        #[arg(last = true)]
        more: Vec<String>,
    },
    /// Lists the parts of `test all`.
    Parts,
    /// Measures something, beside a baseline of the same run.
    Bench {
        #[arg(value_enum)]
        name: bench::Bench,
        /// The build to measure: `release` is what `cargo install` makes, and `dist` is in the
        /// packages.
        #[arg(long, default_value = "release", value_parser = ["release", "dist"])]
        profile: String,
        /// Of the build that `dist` makes; with `snapshot` and `large-jobs` it changes nothing.
        #[arg(long, conflicts_with = "profile")]
        recorded: bool,
        /// Handed on to the bench.
        #[arg(last = true)]
        more: Vec<String>,
    },
    /// Builds `lote` for machines where each second of a processor counts; takes twice as long as
    /// `--profile dist`.
    Dist,
    /// Makes what is installed without a compiler, in target/packages.
    Package {
        /// Folder with `lote` and `lote-sim` that are built already [default: a build with
        /// `--profile dist` for glibc 2.28 and newer]
        #[arg(long)]
        programs: Option<PathBuf>,
    },
    /// Writes the pages of the manual that are made from the code: docs/reference/commands.md,
    /// errors.md, scenarios.md and sizes.md.
    Docs,
    /// Makes a website of the manual in target/site/book; needs mdbook.
    Site,
    /// Writes docs/development/conformance.md from the results of the last `test ci`.
    Conformance,
    /// Checks format, lints and house rules; writes nothing.
    Verify,
    /// Formats, and applies what clippy can fix by itself.
    Fix,
}

fn main() -> ExitCode {
    let arguments = XtaskArguments::parse();
    let mut steps = Steps::default();
    match &arguments.task {
        XtaskCommand::Test { suite, parts, more: extra_args } => {
            suites::run(&mut steps, *suite, parts, extra_args);
            if steps.has_failed() {
                disk_space::note_shortage(&mut steps);
            }
        }
        XtaskCommand::Parts => {
            println!("{}", long_run::part_names().join("\n"));
            return ExitCode::SUCCESS;
        }
        XtaskCommand::Bench { name, profile, recorded, more: extra_args } => {
            bench::run(&mut steps, *name, profile, *recorded, extra_args)
        }
        XtaskCommand::Dist => drop(dist::run(&mut steps)),
        XtaskCommand::Package { programs } => drop(package::run(&mut steps, programs.as_deref())),
        XtaskCommand::Docs => drop(steps.run("the manual", write_manual)),
        XtaskCommand::Site => drop(steps.run("website of the manual", site::write)),
        XtaskCommand::Conformance => drop(steps.run("conformance", conformance::write)),
        XtaskCommand::Verify => verify(&mut steps),
        XtaskCommand::Fix => fix(&mut steps),
    }
    steps.finish()
}

fn parse_part(name: &str) -> Result<String> {
    let names = long_run::part_names();
    anyhow::ensure!(names.iter().any(|known| known == name), "the parts are {}", names.join(", "));
    Ok(name.to_owned())
}

fn verify(steps: &mut Steps) {
    steps.run("format", || workspace::run(workspace::cargo().args(["fmt", "--all", "--check"])));
    steps.run("house rules", tidy::check);
    steps.run("clippy", || {
        let clippy = ["clippy", "--workspace", "--all-targets", "--quiet", "--", "-D", "warnings"];
        workspace::run(workspace::cargo().args(clippy))
    });
    steps.run("Python", check_python);
    if workspace::has_cargo_command("deny") {
        steps.run("licences and advisories", || {
            workspace::run(workspace::cargo().args(["deny", "check"]))
        });
    } else {
        steps.note("licences and advisories were not checked: cargo-deny is not installed");
    }
}

/// Checks the Python code. `ruff.toml` lists exceptions for files that predate this check.
fn check_python() -> Result<()> {
    let ruff = clients::environment("lint")?.with_file_name("ruff");
    for check in [&["check", "--quiet"][..], &["format", "--check", "--quiet"]] {
        workspace::run(Command::new(&ruff).current_dir(workspace::root()).args(check))?;
    }

    // Type-check the shipped module. Disable mypy's cache, which would be written into the source
    // tree.
    let mypy = ["--strict", "--cache-dir=/dev/null", "lote", "hatch_build.py"];
    let folder = workspace::root().join("deploy/python");
    workspace::run(Command::new(ruff.with_file_name("mypy")).current_dir(folder).args(mypy))
}

/// Regenerates the reference pages: with `UPDATE_EXPECT`, the tests that compare them with the code
/// rewrite them.
fn write_manual() -> Result<()> {
    let tests = ["test", "--quiet", "--workspace", "the_manual_has_all"];
    workspace::run(workspace::cargo().args(tests).env("UPDATE_EXPECT", "1"))
}

fn fix(steps: &mut Steps) {
    steps.run("clippy --fix", || {
        let clippy = ["clippy", "--fix", "--allow-dirty", "--workspace", "--all-targets"];
        workspace::run(workspace::cargo().args(clippy))
    });
    steps.run("format", || workspace::run(workspace::cargo().args(["fmt", "--all"])));
}
