//! The end-to-end tests of `tests/clients`: real client packages against a real cluster started
//! with `lote up`.
//!
//! Each generation of azure-batch has its own virtual environment in `target/clients/`, built from
//! a file of pinned packages. An environment is reused until that file or the Python version
//! changes.

use crate::pytest::Pytest;
use crate::selection::{NEWEST_SDK_TESTS, SHORT_CLIENT_TESTS, long_client_tests};
use crate::steps::Steps;
use crate::workspace::{self, cargo, root, target};
use crate::{conformance, package};
use anyhow::{Context, Result, bail};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// The oldest generation of azure-batch. Its environment also serves all tests that do not depend
/// on a generation.
pub const OLDEST: &str = "py14";
const NEWEST: &str = "py16";
/// The middle generation of azure-batch. It hardly differs from the newest, so only the documented
/// workflow is tested with it.
const MIDDLE: &str = "py15";

const WORKFLOW: &str = "test_workflow.py";
/// The test that only [`real_lab`] runs.
pub const REAL_LAB: &str = "test_packages_in_a_lab.py";

/// Runs all tests but [`REAL_LAB`] with each generation, or those that `extra_args` selects;
/// `extra_args` goes to pytest.
pub fn run(steps: &mut Steps, tools: &TestTools, extra_args: &[String]) {
    if extra_args.is_empty() {
        run_for_conformance(steps, OLDEST, OLDEST, tools, all_but_the_lab());
        return newer_generations(steps, tools);
    }

    for generation in [OLDEST, NEWEST] {
        run_selected(steps, generation, tools, &all_but_the_lab(), extra_args);
    }
}

/// Runs the tests that depend on the generation with all generations but the oldest.
pub fn newer_generations(steps: &mut Steps, tools: &TestTools) {
    run_for_conformance(steps, NEWEST, NEWEST, tools, all_but_the_lab());
    run_selected(steps, MIDDLE, tools, &[WORKFLOW.to_owned()], &[]);
}

fn all_but_the_lab() -> Vec<String> {
    vec![format!("--ignore={REAL_LAB}")]
}

/// Runs a whole lab in an emulated machine. The test runs alone and with an optimised build,
/// because starved workers lose their leases.
pub fn real_lab(steps: &mut Steps, extra_args: &[String]) {
    let built =
        steps.run_for_value("optimised build of lote", || workspace::build_optimised("release"));
    if !built.is_some_and(|programs| package::run(steps, Some(&programs))) {
        return;
    }

    let tools = TestTools { packages: Some(target().join("packages")), ..TestTools::default() };
    if let Some(pytest) = pytest(steps, OLDEST, &tools) {
        pytest.more(extra_args).run(steps, "a real lab", &[REAL_LAB.to_owned()]);
    }
}

/// Runs the tests of the short suite.
pub fn short(steps: &mut Steps) {
    let tests = SHORT_CLIENT_TESTS.iter().map(|test| (*test).to_owned());
    run_for_conformance(steps, OLDEST, "short", &TestTools::default(), tests.collect());
}

/// Runs the tests that CI adds to the short suite.
pub fn rest_of_ci(steps: &mut Steps) {
    let tools = TestTools::quick_to_install(steps);
    let excluded = SHORT_CLIENT_TESTS.iter().copied().chain(long_client_tests());
    let deselections = excluded.map(|test| format!("--deselect={test}"));
    run_for_conformance(steps, OLDEST, OLDEST, &tools, deselections.collect());

    let tests = NEWEST_SDK_TESTS.iter().map(|test| (*test).to_owned());
    run_for_conformance(steps, NEWEST, NEWEST, &tools, tests.collect());
}

fn run_selected(
    steps: &mut Steps,
    generation: &str,
    tools: &TestTools,
    files: &[String],
    extra_args: &[String],
) {
    if let Some(pytest) = pytest(steps, generation, tools) {
        pytest.more(extra_args).run(steps, &format!("clients ({generation})"), files);
    }
}

/// Runs tests in parallel, and keeps their results for the conformance page under this `label`.
fn run_for_conformance(
    steps: &mut Steps,
    generation: &str,
    label: &str,
    tools: &TestTools,
    mut selection: Vec<String>,
) {
    let Some(pytest) = pytest(steps, generation, tools) else { return };
    let run = format!("clients-{label}");
    selection.push(format!("--junitxml={}", conformance::results_path(&run).display()));
    let second_tries =
        pytest.parallel("loadgroup").run(steps, &format!("clients ({label})"), &selection);
    if let Err(error) = conformance::save_second_tries(&run, &second_tries) {
        steps.run("results for the conformance page", || Err(error));
    }
}

pub fn pytest(steps: &mut Steps, generation: &str, tools: &TestTools) -> Option<Pytest> {
    // The README's test runs its example for Azure with the newest SDK.
    if generation == OLDEST {
        python(steps, NEWEST)?;
    }

    let python = python(steps, generation)?;
    Some(tools.pass_to(Pytest::new(python, root().join("tests/clients"))))
}

/// Like [`environment`], as a step of its own.
pub fn python(steps: &mut Steps, generation: &str) -> Option<PathBuf> {
    steps.run_for_value(&format!("packages of {generation}"), || environment(generation))
}

/// Returns the Python of this generation's virtual environment, and creates the environment if it
/// is missing.
pub fn environment(generation: &str) -> Result<PathBuf> {
    let requirements = root().join(format!("tests/clients/requirements/{generation}.txt"));
    let pinned = fs_err::read_to_string(&requirements)?;
    let base = std::env::var("LOTE_PYTHON").unwrap_or_else(|_| "python3".to_owned());
    let version = python_version(&base)?;

    let folder = target().join("clients").join(generation);
    let python = folder.join("bin/python");
    let stamp = folder.join("made-from.txt");
    let made_from = format!("# {version}\n{pinned}");
    if python.exists() && fs::read_to_string(&stamp).is_ok_and(|text| text == made_from) {
        println!("{} is up to date ({version})", folder.display());
        return Ok(python);
    }

    if folder.exists() {
        fs_err::remove_dir_all(&folder)?;
    }
    workspace::run(Command::new(&base).args(["-m", "venv"]).arg(&folder))
        .context("on Debian the package python3-venv is needed for this")?;

    let pip = ["-m", "pip", "--disable-pip-version-check"];
    // The file names every package, so nothing is looked up, and nothing is built from source.
    let install = ["install", "--quiet", "--no-deps", "--only-binary", ":all:", "--requirement"];
    workspace::run(Command::new(&python).args(pip).args(install).arg(&requirements))?;
    workspace::run(Command::new(&python).args(pip).arg("check"))?;

    fs_err::write(&stamp, made_from)?;
    Ok(python)
}

/// Returns the output of `python3 --version`. An error names the missing prerequisite.
fn python_version(python: &str) -> Result<String> {
    let output = Command::new(python)
        .args(["-c", "import sys; print(sys.version.split()[0], *sys.version_info[:2])"])
        .output()
        .with_context(|| format!("there is no `{python}`; LOTE_PYTHON may name another"))?;

    let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    let mut fields = text.split(' ');
    let version = fields.next();
    let major = fields.next();
    let minor = fields.next();
    let number = |word: Option<&str>| word.and_then(|word| word.parse::<u32>().ok()).unwrap_or(0);
    let major = number(major);
    let minor = number(minor);

    if (major, minor) < (3, 10) {
        bail!("`{python}` is Python {text:?}; the client packages need 3.10 or newer");
    }
    Ok(format!("Python {}", version.unwrap_or_default()))
}

/// The tools that tests need besides `lote` and the Python packages. A missing tool is skipped and
/// noted in the summary, so that skipped tests are not mistaken for passes.
#[derive(Debug, Default)]
pub struct TestTools {
    /// The folder with the JavaScript package.
    javascript: Option<PathBuf>,
    /// The test client that uses Microsoft's Rust crate.
    rust: Option<PathBuf>,
    /// The output folder of `cargo xtask package`.
    packages: Option<PathBuf>,
    /// The Python whose environment has the programs that were written for Slurm.
    slurm: Option<PathBuf>,
}

impl TestTools {
    /// Prepares only the tools that are quick to install.
    fn quick_to_install(steps: &mut Steps) -> TestTools {
        if !(is_installed("npm") && has_node()) {
            steps.note(
                "the tests with the JavaScript package were NOT RUN: there is no npm with Node.js \
                 20 or newer",
            );
            return TestTools::default();
        }
        TestTools {
            javascript: steps.run_for_value("packages of JavaScript", javascript_packages),
            ..TestTools::default()
        }
    }

    /// Prepares all tools that the tests selected by `extra_args` may need.
    pub fn all(steps: &mut Steps, extra_args: &[String]) -> TestTools {
        let javascript = TestTools::quick_to_install(steps).javascript;

        if !is_installed("rclone") {
            steps.note("the tests with rclone were NOT RUN: there is no rclone (Debian: rclone)");
        }
        if !is_installed("terraform") {
            steps.note(
                "the test with Terraform was NOT RUN: there is no terraform (conda-forge: \
                 terraform)",
            );
        }
        if std::env::var_os("LOTE_AZ").is_none() {
            steps.note("the tests with az were NOT RUN: LOTE_AZ is not set (PyPI: azure-cli)");
        }

        let rust = steps.run_for_value("build of the client in Rust", rust_client);
        let slurm = steps.run_for_value("packages of programs for Slurm", || environment("slurm"));
        // Build the packages only if their tests are selected, because the build takes half a
        // minute.
        let has_packages = (extra_args.is_empty()
            || extra_args.iter().any(|argument| argument.contains("packages")))
            && package::run(steps, Some(&target().join("debug")));
        TestTools {
            javascript,
            rust,
            slurm,
            packages: has_packages.then(|| target().join("packages")),
        }
    }

    /// Passes the paths of the tools to the tests.
    pub fn pass_to(&self, mut pytest: Pytest) -> Pytest {
        for (name, path) in [
            ("LOTE_JS", &self.javascript),
            ("LOTE_RUST_CLIENT", &self.rust),
            ("LOTE_PACKAGES", &self.packages),
            ("LOTE_SLURM_PYTHON", &self.slurm),
        ] {
            if let Some(path) = path {
                pytest = pytest.variable(name, path);
            }
        }
        pytest
    }
}

/// Builds the program of `tests/clients/rust`, apart from the workspace.
fn rust_client() -> Result<PathBuf> {
    let manifest = root().join("tests/clients/rust/Cargo.toml");
    let folder = target().join("clients/rust");
    let mut build = cargo();
    build
        .args(["build", "--quiet", "--locked", "--manifest-path"])
        .arg(manifest)
        .arg("--target-dir")
        .arg(&folder);
    workspace::run(&mut build)?;
    Ok(folder.join("debug/lote-client-rust"))
}

/// Whether Node.js is new enough for the JavaScript package.
fn has_node() -> bool {
    let output = Command::new("node").arg("--version").output();
    let version = output
        .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
        .unwrap_or_default();
    let major = version
        .trim_start_matches('v')
        .split('.')
        .next()
        .and_then(|major| major.parse::<u32>().ok());
    major.is_some_and(|major| major >= 20)
}

fn is_installed(program: &str) -> bool {
    Command::new(program).arg("--version").output().is_ok_and(|output| output.status.success())
}

/// Installs the packages of the lock file, unless they are already installed.
fn javascript_packages() -> Result<PathBuf> {
    let source = root().join("tests/clients/js");
    let folder = target().join("clients/js");
    fs::create_dir_all(&folder).with_context(|| format!("could not make {}", folder.display()))?;

    let lock = "package-lock.json";
    let pinned = fs::read_to_string(source.join(lock)).context("could not read the lock file")?;
    let stamp = folder.join("made-from.json");
    if fs::read_to_string(&stamp).is_ok_and(|text| text == pinned) {
        println!("{} is up to date", folder.display());
        return Ok(folder);
    }

    for file in ["package.json", lock] {
        fs::copy(source.join(file), folder.join(file))
            .with_context(|| format!("could not copy {file}"))?;
    }

    workspace::run(Command::new("npm").current_dir(&folder).args([
        "ci",
        "--no-audit",
        "--no-fund",
        "--ignore-scripts",
        "--loglevel=error",
    ]))?;
    fs_err::write(&stamp, pinned)?;
    Ok(folder)
}
