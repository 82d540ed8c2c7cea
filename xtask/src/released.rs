//! Tests backward compatibility: programs written for a release must work with every later build,
//! and its data folders must open.
//!
//! A release's client tests run wherever they differ from the current tests. They are unchanged,
//! except for the messages that they quote ([`reworded_messages`]).
//! `test_released_data.py` opens a small data folder of each release. If [`compat_dir`] has larger
//! folders and backups, `tests/released/larger_folders.py` opens them.

pub mod last_release;
mod reworded_messages;

use crate::clients::{self, TestTools};
use crate::isolation;
use crate::pytest::Pytest;
use crate::steps::Steps;
use crate::workspace::{self, git, root, target};
use anyhow::{Context, Result, bail};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

const CLIENT_TESTS_DIR: &str = "tests/clients";

/// The port at which the workers in the larger folders look for their coordinator.
const COORDINATOR_PORT: u16 = 41_733;
const PORT_WAIT_S: u32 = 120;

/// A released build.
struct ReleasedBuild {
    commit: &'static str,
    /// Whether a root worker of this release ran tasks as root. The release's tests rely on that
    /// (`tests/released/before_task_users.py`).
    is_before_task_users: bool,
    /// The release's skipped tests, each with the reason. A changed exit code, id, state or JSON
    /// value is a reason only if the result was wrong, or if a later release disagrees with it.
    skipped_tests: &'static [(&'static str, &'static str)],
}

/// The reason for skipping tests of text output. Scripts read `--output json`, which is stable.
const TEXT_OUTPUT_REASON: &str = "what `lote` prints for people may change";

const SECOND_RETRY: (&str, &str) = (
    "test_job_command.py::test_what_failed_runs_again",
    "a second retry leaves alone what the first has repaired",
);

/// The reason for skipping tests that expect a schedule to refuse these options.
const SCHEDULE_OPTIONS_REASON: &str = "a schedule takes --cores, --memory and --stdout";
const SCHEDULE_REFUSALS: (&str, &str) =
    ("test_schedule_command.py::test_what_is_refused_is_named", SCHEDULE_OPTIONS_REASON);

const NEAR_MISSES: (&str, &str) = (
    "test_submit.py::test_near_misses_are_understood_or_named",
    "a command needs no `--` before it",
);

const MACHINES_TAB: (&str, &str) = (
    "test_console_looks.py::test_a_phone_has_all_pages_behind_one_button",
    "pools and nodes are under the tab Machines",
);

const USELESS_PAUSE: (&str, &str) = (
    "test_console.py::test_a_page_keeps_up_until_nobody_looks",
    "a job whose tasks have all started has no Pause button",
);

const HELD_WHILE_RUNNING: (&str, &str) = (
    "test_retry.py::test_a_large_retry_is_held_and_cancelled_by_the_name_of_its_job",
    "the later release da4d1c04 shows a held job as running while one of its tasks runs",
);

const PEER_ID_IN_HINT: (&str, &str) = (
    "test_join.py::test_a_machine_with_both_has_one_name_and_each_command_means_the_right_one",
    "the error for an ambiguous name suggests `worker/NAME` instead of a peer id",
);

/// The reason for skipping tests that expect the console to call a job by its id.
const JOB_LABELS_REASON: &str = "the console calls a job by its number and name";
const WAITING_JOB_LABEL: (&str, &str) =
    ("test_console_usage.py::test_who_has_how_much_and_what_waits", JOB_LABELS_REASON);

/// The reason for skipping tests that expect the long form of a hint in a terminal.
const SHORT_HINTS_REASON: &str = "in a terminal, a hint has the short command and the job's number";
const REATTACH_HINT: (&str, &str) =
    ("test_shell.py::test_a_lost_connection_does_not_end_the_shell", SHORT_HINTS_REASON);
const NO_TERMINAL_HINT: (&str, &str) =
    ("test_shell.py::test_a_terminal_is_needed_and_other_jobs_have_none", SHORT_HINTS_REASON);

const OLD_OPTION_NAMES: (&str, &str) = (
    "test_manual.py::test_every_command_with_its_options",
    "the help does not list the old names of options, such as `--wide`, which still work",
);

const PIPELINE_PAGE: (&str, &str) = (
    "test_manual_examples.py::test_a_pipeline",
    "the release's manual quotes a note of `lote retry` that has been reworded",
);

const FORM_WITHOUT_PREFIX: (&str, &str) = (
    "test_console_forms.py::test_files_from_their_upload_to_their_end",
    "in the console's form, a task for each file always makes a stored job",
);

const EXACT_LISTING: (&str, &str) = (
    "test_storage_command.py::test_a_folder_goes_up_and_down",
    "it allows no new member in the JSON of `lote storage ls`; its current version checks the \
     same values",
);

const COUNT_OF_SERVICES: (&str, &str) = (
    "test_packages.py::test_the_debian_package",
    "the package has a fourth service, `lote-backup`",
);

/// Further tests that are skipped for both releases 07d097f and 430dd06.
const SKIPPED_BEFORE_TASK_USERS: [(&str, &str); 7] = [
    SECOND_RETRY,
    (
        "test_join.py::test_two_workers_join_and_run_a_job",
        "`lote status` no longer shows a worker that was removed",
    ),
    ("test_applications.py::test_lote_app", TEXT_OUTPUT_REASON),
    (
        "test_applications.py::test_what_cannot_be_used_is_refused_or_fails_the_task",
        "`lote app package add` refuses a package that no node can unpack",
    ),
    ("test_job_command.py::test_all_of_it_by_the_command", TEXT_OUTPUT_REASON),
    ("test_job_command.py::test_what_goes_wrong_names_the_next_step", TEXT_OUTPUT_REASON),
    ("test_users.py", "tasks run as the worker's own user here"),
];

/// Tests that are skipped for all releases up to da4d1c04, because they assert failures that Azure
/// does not have.
const FAILURES_UNLIKE_AZURE: [(&str, &str); 2] = [
    (
        "test_execution.py::test_a_program_of_the_working_directory",
        "its result was wrong: `PATH` includes the working directory, as on Azure",
    ),
    (
        "test_errors.py::test_what_is_not_built_is_refused_by_name",
        "its result was wrong: a registry may name an identity, as on Azure",
    ),
];

/// Tests of the releases up to 2086a74e whose results were corrected in version 18.
const CORRECTED_IN_18: [(&str, &str); 2] = [
    (
        "test_special_tasks.py::test_spec_e_pr14_status_of_a_job_without_preparation",
        "its result was wrong: Azure's code is `JobPreparationTaskOrReleaseTaskNotSpecified`",
    ),
    (
        "test_stored_project_files.py::test_a_file_that_a_task_only_opens_is_not_served",
        "its result was wrong: a job's owner gets the results that equal the project's files",
    ),
];

/// The tests of 2086a74e that expect `lote make` to fail after a removal.
const FAILURES_AFTER_REMOVALS: [(&str, &str); 3] = [
    ("test_make.py::test_fewer_seeds_are_not_current", SETS_RESULTS_ASIDE),
    ("test_make.py::test_the_remedies_for_leftover_files_work", SETS_RESULTS_ASIDE),
    ("test_stored_pipeline.py::test_make_exits_with_0_only_if", SETS_RESULTS_ASIDE),
];
const SETS_RESULTS_ASIDE: &str =
    "its result was wrong: `lote make` sets leftovers aside, so the stage is current";

/// A test, in both files that have had it, that needs a task to fill the coordinator's disk.
const TASK_LOCKS_QUEUE: [(&str, &str); 2] = [
    ("test_disk_faults.py::test_a_full_disk_is_named_and_can_be_emptied", RUNAWAY_REASON),
    ("test_hosts_as_they_are.py::test_a_full_disk_is_named_and_can_be_emptied", RUNAWAY_REASON),
];
const RUNAWAY_REASON: &str = "its result was wrong: a task is stopped before it locks the queue";

/// The tests of c1bbbf64 that expect a log to be shortened.
const CUT_LOGS: [(&str, &str); 2] = [
    ("test_disk_faults.py::test_a_runaway_log_costs_only_its_task", CUT_LOG_REASON),
    ("test_disk_faults.py::test_a_redirected_runaway_log_is_cut", CUT_LOG_REASON),
];
const CUT_LOG_REASON: &str = "its result was wrong: a log is an only copy, and is never shortened";

/// The tests of d3852c45 that expect `--delete` to delete some files although it lacks consent.
const NO_CONSENT: [(&str, &str); 2] = [
    (
        "test_storage_mirror.py::test_a_renamed_file_goes_unasked_and_a_deleted_one_needs_consent",
        NO_CONSENT_REASON,
    ),
    ("test_storage_mirror.py::test_a_dry_run_changes_nothing", NO_CONSENT_REASON),
];
const NO_CONSENT_REASON: &str = "its result was wrong: a mirror without consent deletes nothing";

/// A test of the releases from 7732dae on.
const LINKS_TO_RUNS: (&str, &str) = (
    "test_console_inputs.py::test_a_resumed_job_shows_the_latest_run_of_old_and_new_tasks",
    "the console's page of results covers all runs of a job, and no longer links to each",
);

/// A test of the releases from c1bbbf64 on.
const KILLED_BEFORE_ACKNOWLEDGEMENT: (&str, &str) = (
    "test_clock_steps.py::\
     test_a_clock_that_is_wrong_by_a_year_for_an_hour_deletes_nothing[at_boot]",
    "on a fast machine it kills its worker too early, and then fails with d3852c45 too; its \
     current version checks the same values",
);

/// A test that is skipped for every release.
const EMULATED_LAB: (&str, &str) = (
    clients::REAL_LAB,
    "it needs an optimised build and all cores, which only the part `lab` gives it",
);

/// All releases, oldest first.
const RELEASES: [ReleasedBuild; 10] = [
    ReleasedBuild {
        commit: "07d097f",
        is_before_task_users: true,
        skipped_tests: &[
            (
                "test_blob_more.py::test_a_source_on_another_server",
                "a copy whose source wants a signature is answered by 401, as in the cloud, not \
                 by 404",
            ),
            ("test_errors.py::TestNotBuiltYet", "some of what was refused is built"),
        ],
    },
    ReleasedBuild {
        commit: "430dd06",
        is_before_task_users: true,
        skipped_tests: &[
            (
                "test_cluster_health.py::test_a_drained_worker_ends_what_it_runs_and_goes_on_afterwards",
                TEXT_OUTPUT_REASON,
            ),
            (
                "test_cluster_health.py::test_the_cluster_of_one_machine_takes_others_with_all_it_has",
                TEXT_OUTPUT_REASON,
            ),
            (
                "test_resources.py::test_who_is_over_its_memory_ends_alone_and_says_so",
                TEXT_OUTPUT_REASON,
            ),
            NEAR_MISSES,
            ("test_console", "pages for people may change"),
            (
                "test_hosts_as_they_are.py::test_a_full_disk_is_named_and_can_be_emptied",
                "what is refused for a full disk names no file, as paths are for the operator",
            ),
            (
                "test_lost_results.py::test_no_output_replaces_another",
                "of two output files for one blob the last one stays",
            ),
            (
                "test_people.py::test_who_submits_is_who_runs",
                "a task that runs as a person has no group of the system that the machine does \
                 not give that person",
            ),
        ],
    },
    ReleasedBuild {
        commit: "8974e15",
        is_before_task_users: false,
        skipped_tests: &[
            PEER_ID_IN_HINT,
            OLD_OPTION_NAMES,
            WAITING_JOB_LABEL,
            (
                "test_console_usage.py::test_machines_and_jobs_that_need_a_person",
                "it needs the slot that the test of waiting jobs frees, and that test is left out",
            ),
            REATTACH_HINT,
            NO_TERMINAL_HINT,
            USELESS_PAUSE,
            (
                "test_job_command.py::test_several_jobs_at_a_time",
                "a job that waits for another can be held as well",
            ),
            (
                "test_console_looks.py::test_every_page_fits_and_can_be_seen",
                "it measures the pale fill of the blocks on the new timeline, whose outlines \
                 carry the contrast",
            ),
            ("test_console_actions.py::test_pools", "the console says `1 node`, not `1 nodes`"),
            SECOND_RETRY,
            NEAR_MISSES,
            MACHINES_TAB,
            COUNT_OF_SERVICES,
            SCHEDULE_REFUSALS,
            (
                "test_slurm_inside.py::test_a_file_that_cannot_be_opened_fails_the_task",
                "the missing folder of an output file is created",
            ),
            (
                "test_slurm_inside.py::test_steps_have_tasks_labels_and_files",
                "`srun --mpi=pmix` works, and a step with too few cores gets a warning",
            ),
            (
                "test_slurm_hosts.py::test_jobs_begin_at_their_time_and_change_while_they_wait",
                "a job can get a new name",
            ),
        ],
    },
    ReleasedBuild {
        commit: "7732dae",
        is_before_task_users: false,
        skipped_tests: &[
            HELD_WHILE_RUNNING,
            PIPELINE_PAGE,
            PEER_ID_IN_HINT,
            OLD_OPTION_NAMES,
            WAITING_JOB_LABEL,
            REATTACH_HINT,
            NO_TERMINAL_HINT,
            USELESS_PAUSE,
            (
                "test_console_timeline.py::test_a_retry_waits_behind_an_estimate",
                "no start time is shown behind a task of unknown length",
            ),
            NEAR_MISSES,
            (
                "test_console_timeline.py::test_a_waiting_job_starts_when_the_task_before_it_has_to_end",
                "a reason shows names as code, without backticks",
            ),
            (
                "test_job_command.py::test_several_jobs_at_a_time",
                "in a terminal, the queue begins with the job's number",
            ),
            (
                "test_retry.py::test_in_the_console",
                "a job of one task has one Retry button, and no table",
            ),
            MACHINES_TAB,
            COUNT_OF_SERVICES,
            SCHEDULE_REFUSALS,
            (
                "test_combinations.py::test_each_part_works_or_is_refused_with_its_reason[schedule-",
                SCHEDULE_OPTIONS_REASON,
            ),
        ],
    },
    ReleasedBuild {
        commit: "5a9d32bd",
        is_before_task_users: false,
        skipped_tests: &[
            HELD_WHILE_RUNNING,
            PIPELINE_PAGE,
            PEER_ID_IN_HINT,
            OLD_OPTION_NAMES,
            WAITING_JOB_LABEL,
            REATTACH_HINT,
            NO_TERMINAL_HINT,
            USELESS_PAUSE,
            (
                "test_console_jobs.py::test_a_retry_that_needs_a_terminal_is_shown_as_its_command",
                "the console suggests the short form, `lote retry`",
            ),
            (
                "test_console_timeline.py::\
                 test_a_waiting_job_starts_when_the_task_before_it_has_to_end",
                JOB_LABELS_REASON,
            ),
        ],
    },
    ReleasedBuild { commit: "da4d1c04", is_before_task_users: false, skipped_tests: &[] },
    ReleasedBuild { commit: "c1bbbf64", is_before_task_users: false, skipped_tests: &CUT_LOGS },
    ReleasedBuild { commit: "a6ab4321", is_before_task_users: false, skipped_tests: &[] },
    ReleasedBuild { commit: "d3852c45", is_before_task_users: false, skipped_tests: &NO_CONSENT },
    ReleasedBuild {
        commit: "2086a74e",
        is_before_task_users: false,
        skipped_tests: &FAILURES_AFTER_REMOVALS,
    },
];

/// The commits of all releases, oldest first.
pub fn commits() -> impl DoubleEndedIterator<Item = &'static str> {
    RELEASES.iter().map(|release| release.commit)
}

fn has_commit(commit: &str) -> bool {
    git(&["cat-file", "-e", commit]).is_ok()
}

/// The folder with the releases' binaries and larger data folders. It need not exist. The path is
/// absolute, because the tests run in other folders.
pub fn compat_dir() -> PathBuf {
    let setting = std::env::var_os("LOTE_COMPAT");
    setting.map_or_else(|| target().join("compat"), |folder| root().join(folder))
}

/// Opens the folders that the releases with these commits have written.
pub fn open_data_folders(steps: &mut Steps, commits: impl IntoIterator<Item = &'static str>) {
    let compat_dir = compat_dir();
    for commit in commits {
        if !compat_dir.join(commit).join("cluster.tar.xz").exists() {
            let directory = compat_dir.display();
            steps.note(format!(
                "the larger folders of {commit} were NOT OPENED: they are not in {directory} \
                 (LOTE_COMPAT)"
            ));
            steps.count_tests(0, 1);
            continue;
        }

        let has_passed = steps.run(&format!("folders that {commit} has written"), || {
            wait_for_port()?;
            let mut check =
                isolation::isolated(Command::new(clients::environment(clients::OLDEST)?));
            check
                .arg(root().join("tests/released/larger_folders.py"))
                .arg(compat_dir.join(commit))
                .env("LOTE_BIN", workspace::lote())
                .env("PYTHONPATH", root().join(CLIENT_TESTS_DIR))
                .env("PYTHONDONTWRITEBYTECODE", "1");
            workspace::run(&mut check)
        });
        steps.count_tests(has_passed.into(), 0);
    }
}

/// Waits until [`COORDINATOR_PORT`] is free: a leftover connection of an earlier test may briefly
/// hold it.
fn wait_for_port() -> Result<()> {
    for _ in 0..PORT_WAIT_S {
        if TcpListener::bind((Ipv4Addr::LOCALHOST, COORDINATOR_PORT)).is_ok() {
            return Ok(());
        }
        thread::sleep(Duration::from_secs(1));
    }
    bail!("port {COORDINATOR_PORT} of loopback, which the recorded coordinator needs, is taken")
}

/// This file is skipped, because it needs newer sign-in packages than this environment has. The
/// daily tests run it with those packages.
const NEEDS_NEWER_PACKAGES: &str = "test_sign_in.py";

/// Runs the client tests of all releases, or `only` of one. Skips a file that equals its current
/// version or a later release's version. `extra_args` goes to pytest.
pub fn client_tests(
    steps: &mut Steps,
    tools: &TestTools,
    only: Option<&str>,
    extra_args: &[String],
) {
    let Some(python) = clients::python(steps, clients::OLDEST) else { return };
    for release in
        RELEASES.iter().rev().filter(|release| only.is_none_or(|only| only == release.commit))
    {
        let commit = release.commit;
        if !has_commit(commit) {
            steps.skip(&format!("client tests of {commit}"), "this clone lacks that commit");
            continue;
        }

        let unpacked = steps.run_for_value(&format!("files of {commit}"), || {
            Ok((unpack(commit)?, files_to_run(commit)?))
        });
        let Some((folder, mut selection)) = unpacked.filter(|(_, files)| !files.is_empty()) else {
            continue;
        };

        let modules = [root().join("tests"), root().join("tests/released")];
        let mut pytest = Pytest::new(python.clone(), folder.join(CLIENT_TESTS_DIR))
            .variable("PYTHONPATH", std::env::join_paths(modules).unwrap_or_default())
            // Use a smaller file, because the current tests already transfer 5 GiB with the same
            // clients.
            .variable("LOTE_LARGE_FILE_MIB", "300")
            // The tests would look for older binaries next to the unpacked tree.
            .variable("LOTE_COMPAT", compat_dir())
            .plugin("harness.isolation")
            .plugin("harness.failures")
            .count_from_junit(folder.join("junit.xml"))
            .parallel("loadfile");

        let mut skipped_tests = release.skipped_tests.to_vec();
        skipped_tests.extend(FAILURES_UNLIKE_AZURE);
        skipped_tests.extend(CORRECTED_IN_18);
        skipped_tests.extend(TASK_LOCKS_QUEUE);
        skipped_tests.push(KILLED_BEFORE_ACKNOWLEDGEMENT);
        skipped_tests.extend([LINKS_TO_RUNS, EMULATED_LAB, FORM_WITHOUT_PREFIX, EXACT_LISTING]);
        if release.is_before_task_users {
            pytest = pytest.plugin("before_task_users");
            skipped_tests.extend(SKIPPED_BEFORE_TASK_USERS);
        } else {
            pytest = tools.pass_to(pytest);
        }

        for (test, reason) in skipped_tests {
            println!("left out: {test}, since {reason}");
            selection.push(format!("--deselect={test}"));
        }
        pytest.more(extra_args).run(steps, &format!("client tests of {commit}"), &selection);
    }
}

/// Unpacks the source tree of a release, and returns its folder.
fn unpack(commit: &str) -> Result<PathBuf> {
    let folder = target().join("clients/released");
    if folder.exists() {
        fs::remove_dir_all(&folder)
            .with_context(|| format!("could not remove {}", folder.display()))?;
    }
    fs::create_dir_all(&folder)?;

    let archive = folder.join("tree.tar");
    git(&["archive", &format!("--output={}", archive.display()), commit])?;
    workspace::run(
        Command::new("tar")
            .arg("--extract")
            .arg("--file")
            .arg(&archive)
            .arg("--directory")
            .arg(&folder),
    )?;

    reworded_messages::update(&folder.join(CLIENT_TESTS_DIR))?;
    Ok(folder)
}

/// Returns the release's test files in the versions that no later release has.
fn files_to_run(commit: &str) -> Result<Vec<String>> {
    let mut seen_versions = BTreeSet::new();
    for later in commits().rev().take_while(|later| *later != commit) {
        changed_files(later, &mut seen_versions)?;
    }

    let files = changed_files(commit, &mut seen_versions)?;
    println!("{} test files run in the form of {commit}", files.len());
    Ok(files)
}

/// Returns the release's test files that differ from the current files and from all versions in
/// `seen_versions`, and adds them to `seen_versions`.
fn changed_files(commit: &str, seen_versions: &mut BTreeSet<String>) -> Result<Vec<String>> {
    let changed = git(&[
        "diff",
        "--name-only",
        "--no-renames",
        "--diff-filter=MD",
        commit,
        "--",
        CLIENT_TESTS_DIR,
    ])?;
    let names =
        changed.lines().filter_map(|path| path.strip_prefix(CLIENT_TESTS_DIR)?.strip_prefix('/'));
    let mut files = Vec::new();
    for name in names.filter(|name| name.starts_with("test_") && *name != NEEDS_NEWER_PACKAGES) {
        if seen_versions
            .insert(git(&["rev-parse", &format!("{commit}:{CLIENT_TESTS_DIR}/{name}")])?)
        {
            files.push(name.to_owned());
        }
    }
    Ok(files)
}
