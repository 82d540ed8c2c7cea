//! The texts of `-h` for the commands whose `--help` is longer than a screen.

use clap::Command;

const ROOT_HELP: &str = "\
Run Azure Batch's workflow, or any command, on your own machines.

Usage: lote COMMAND [OPTIONS]

  up --detach   Start a queue on this machine that keeps running after logout
  submit        Submit a job that runs a command once, or once for each input
  make          Make a stage of a pipeline, and run only what has changed
  run           Run one command, and print its output
  queue         List the jobs, or watch them
  logs          Print the output of a job
  show          Show the state of a job, and why it is waiting or has failed
  wait          Wait for jobs to finish
  retry         Run the failed tasks of a job again
  cancel        Cancel a job
  down          Stop the queue
  docs          Read the manual; start with `lote docs workstation`

`lote --help` lists all commands, and `lote COMMAND -h` explains one.";

const COMMON_JOB_OPTIONS: &str = "  --name NAME         Name to show in the queue
  --cores N           Cores for each task; likewise --memory 8G and --gpus 1
  --time-limit TIME   Stop a task after this long, e.g. 90s, 10m or 1h30m
  --here              Run in the current folder (the default with `lote up`)
  --shell LINE        Run a bash command line, with pipes and redirections";

pub const MAKE_USAGE: &str = "lote make NAME [OPTIONS] LINE [::: INPUT...]";

fn make_help() -> String {
    format!(
        "\
Make a stage of a pipeline: run only the tasks whose results are missing or
outdated, and exit with 0 only if all results are current.

Usage: {MAKE_USAGE}

  --each PATTERN      Run one task for each file, such as 'texts/*.gz'
  --table FILE        Run one task for each row; {{sample}} stands for a column
  --cores N           Cores for each task; likewise --memory 8G and --gpus 1
  --fresh             Set a task's former files aside before it runs again
  --prune             Set aside the results whose tasks are gone
  --dry-run           Print the tasks that would run, and why
  --store PATTERN     Keep these results in the cluster's storage instead

Examples:
  lote make count --each 'texts/*.gz' 'zcat {{}} | wc -w > out/{{/.}}.n'
  lote make total 'cat out/*.n > total.txt'
  lote make           # lists the stages, and what would run

`lote make --help` lists all options."
    )
}

fn submit_help() -> String {
    format!(
        "\
Submit a job that runs a command once, or once for each input.

Usage: lote submit [OPTIONS] COMMAND... [::: INPUT...]

{COMMON_JOB_OPTIONS}
  --each PATTERN      Run one task for each file, such as 'texts/*.gz'
  --array 1-100       Run one task for each number
  --table FILE        Run one task for each row; {{sample}} stands for a column
  --stdout PATH       Write the output to a file, such as 'logs/{{1}}.log'
  --after JOB         Start after JOB succeeds; --begin 22:00 sets a time
  --wait              Wait for the job to finish, and show its progress
  --dry-run           Print the commands without submitting them

Examples:
  lote submit --gpus 1 --cores 4 python train.py
  lote submit --shell 'sort {{}} > {{.}}.sorted' ::: *.txt

`lote submit --help` lists all options."
    )
}

fn run_help() -> String {
    format!(
        "\
Run one command, and print its output.

Usage: lote run [OPTIONS] COMMAND...

{COMMON_JOB_OPTIONS}

`lote run --help` lists all options."
    )
}

pub fn apply(root: Command) -> Command {
    let submit = |command: Command| command.override_help(submit_help());
    root.override_help(ROOT_HELP)
        .mut_subcommand("run", |run| run.override_help(run_help()))
        .mut_subcommand("make", |make| make.override_help(make_help()))
        .mut_subcommand("submit", submit)
        .mut_subcommand("job", |job| job.mut_subcommand("submit", submit))
}
