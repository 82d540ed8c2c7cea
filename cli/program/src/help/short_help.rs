//! The texts of `-h` for the commands whose `--help` is longer than a screen.

use clap::Command;

const ROOT_HELP: &str = "\
Run commands on your own machines.

Usage: lote COMMAND [OPTIONS]

  up --detach   Start a queue on this machine, which stays when you log out
  submit        Queue a command, once or for each input
  run           Run one command, and print its output
  queue         List the jobs, or watch them
  logs          Print the output of a job
  show          Show the state of a job, and why it waits or failed
  wait          Wait for jobs to end
  retry         Run the failed tasks of a job again
  cancel        End a job
  job           Change, hold, delete and clean up jobs
  shell         Open a shell on a machine of the cluster
  schedule      Run a command at set times
  status        Show the machines, and what is wrong
  console       Open the console in a browser
  down          Stop the queue
  docs          Read the manual; begin with `lote docs workstation`

`lote --help` lists all commands, and `lote COMMAND -h` explains one.";

const COMMON_JOB_OPTIONS: &str = "  --name NAME         Name that the queue shows
  --cores N           Cores of each task; also --memory 8G and --gpus 1
  --time-limit TIME   End a task after 90s, 10m or 1h30m
  --here              Run in this folder; the default on `lote up`
  --shell LINE        Run a line of bash, with pipes and redirections";

fn submit_help() -> String {
    format!(
        "\
Queue a command, once or for each input.

Usage: lote submit [OPTIONS] COMMAND... [::: INPUT...]

{COMMON_JOB_OPTIONS}
  --array 1-100       One task for each number
  --table FILE        One task for each row; {{sample}} is a column
  --stdout PATH       Write the output to a file, such as 'logs/{{1}}.log'
  --after JOB         Start when JOB has succeeded; or --begin 22:00
  --wait              Wait for the end, and show the progress
  --dry-run           Only print the commands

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
        .mut_subcommand("submit", submit)
        .mut_subcommand("job", |job| job.mut_subcommand("submit", submit))
}
