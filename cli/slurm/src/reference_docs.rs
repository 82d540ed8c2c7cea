//! Writes `docs/reference/slurm.md` from the tables of options: `cargo xtask docs`.

use crate::VERSION;
use crate::commands::reports::{sacctmgr, seff, sprio, sshare, sstat};
use crate::commands::{interactive, sacct, sbatch, scancel, scontrol, sinfo, squeue, srun};
use crate::invocation::{SlurmCommand, option_syntax};
use lote_jobs::submit::options::getopt::{OptionSpec, OptionSupport};
use std::fmt::Write;

pub const COMMANDS: [&SlurmCommand; 13] = [
    &sbatch::COMMAND,
    &interactive::COMMAND,
    &squeue::COMMAND,
    &sacct::COMMAND,
    &scancel::COMMAND,
    &sinfo::COMMAND,
    &scontrol::COMMAND,
    &srun::COMMAND,
    &sstat::COMMAND,
    &seff::COMMAND,
    &sshare::COMMAND,
    &sprio::COMMAND,
    &sacctmgr::COMMAND,
];

/// The part of the page that is written by hand.
const INTRODUCTION: &str = include_str!("manual.txt");

/// Everything that the tests of these programs install, with versions.
const PINNED_REQUIREMENTS: &str = include_str!("../../../tests/clients/requirements/slurm.txt");
/// Programs that the tests in `tests/clients` run unmodified, and how they call the commands.
const TESTED_PROGRAMS: [(&str, &str); 5] = [
    ("submitit", "single functions and job arrays, including a failed job and a cancelled one"),
    (
        "snakemake-executor-plugin-slurm",
        "workflows of single jobs and job arrays that use an account, including jobs that fail, \
         are cancelled, or exceed their memory or time limit",
    ),
    ("dask-jobqueue", "a `map` call on two workers"),
    (
        "hydra-submitit-launcher",
        "a sweep with the default settings, and jobs that exceed their memory or time limit",
    ),
    (
        "parsl",
        "functions in a Parsl block that is launched with `srun`, including a failed function and \
         the shutdown of the block",
    ),
];
/// Programs that no test runs.
const HAND_TESTED_PROGRAMS: &str = "The following programs have been tried with a few jobs each, \
                                    but have no automated test: Cromwell 89, executorlib 1.11.0, \
                                    ipyparallel 9.2.0, psij-python 0.9.11, pysqa 1.1.1, qtoolkit \
                                    0.1.7, reframe-hpc 4.10.4 and toil 9.6.0. The monitoring tools \
                                    slurm-viewer 1.0.4 and slurmtui 0.6.3 have also been tried.";

fn escape_cell(text: &str) -> String {
    text.replace('|', "\\|")
}

fn write_command(page: &mut String, command: &SlurmCommand) {
    write!(page, "\n## `{}`\n", command.name).expect("text grows");
    if command.name == scontrol::COMMAND.name {
        page.push_str("\n| command | |\n| --- | --- |\n");
        for (syntax, note) in scontrol::SUBCOMMANDS {
            writeln!(page, "| `{syntax}` | {} |", escape_cell(note)).expect("text grows");
        }
    }

    let mut options = command.options;
    if command.name == interactive::COMMAND.name {
        options = &interactive::OWN_OPTIONS;
        writeln!(
            page,
            "\n`salloc` accepts the options of `sbatch`, except `--{}`. It also accepts the \
             following options.",
            interactive::SBATCH_ONLY_OPTIONS.join("`, `--")
        )
        .expect("text grows");
    }

    let kinds = [
        (OptionSupport::Works, "works", "what it does in Lote"),
        (OptionSupport::Nothing, "has no effect", "because"),
        (OptionSupport::Warns, "has no effect, with a warning", "because"),
        (OptionSupport::Refused, "refused", "reason or alternative"),
    ];
    for (support, title, note) in kinds {
        let rows = table_rows(command, options, support);
        if rows.is_empty() {
            continue;
        }

        write!(page, "\n| {title} | {note} |\n| --- | --- |\n").expect("text grows");
        for (names, text) in rows {
            let names = escape_cell(&names.join("`, `"));
            writeln!(page, "| `{names}` | {} |", escape_cell(text)).expect("text grows");
        }
    }
}

/// The options and the note of each row. Options with the same note share a row. `--version` is
/// left out, because the page explains it once for all commands.
fn table_rows(
    command: &SlurmCommand,
    options: &[OptionSpec],
    support: OptionSupport,
) -> Vec<(Vec<String>, &'static str)> {
    let mut rows: Vec<(Vec<String>, &'static str)> = Vec::new();
    for option in options.iter().filter(|spec| spec.does == support && spec.name != "version") {
        let is_repeated = command.name == srun::COMMAND.name && is_as_in_sbatch(option);
        let note = if is_repeated { "the same as for `sbatch`" } else { option.note };
        match rows.iter().position(|(_, text)| *text == note) {
            Some(index) => rows[index].0.push(option_syntax(option)),
            None => rows.push((vec![option_syntax(option)], note)),
        }
    }
    rows
}

fn is_as_in_sbatch(option: &OptionSpec) -> bool {
    let syntax = option_syntax(option);
    let is_same = |other: &OptionSpec| other.note == option.note && option_syntax(other) == syntax;
    sbatch::COMMAND.options.iter().any(is_same)
}

#[test]
fn the_manual_has_all_options_of_slurm() {
    let mut page = INTRODUCTION.to_owned();
    writeln!(
        page,
        "\nIn every command, `-V` or `--version` prints `slurm {VERSION}`, because some programs \
         choose their options based on the Slurm version."
    )
    .expect("text grows");
    page.push_str("\n| program | tested with |\n| --- | --- |\n");
    for (name, what) in TESTED_PROGRAMS {
        let version = PINNED_REQUIREMENTS
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix("=="));
        writeln!(page, "| {name} {} | {what} |", version.expect("it is installed"))
            .expect("text grows");
    }
    writeln!(page, "\n{HAND_TESTED_PROGRAMS}").expect("text grows");
    COMMANDS.into_iter().for_each(|command| write_command(&mut page, command));
    expect_test::expect_file!["../../../docs/reference/slurm.md"].assert_eq(&page);
}
