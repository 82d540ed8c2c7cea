//! Lays out `--help`: commands grouped by purpose, options under headings with the general ones
//! last, and examples.

#[cfg(test)]
mod command_reference;
pub mod docs_command;
pub mod name_completion;
#[cfg(test)]
mod released_commands;
mod short_help;

use crate::account_option;
use clap::builder::{StyledStr, Styles};
use clap::{Arg, ArgAction, Command, CommandFactory};
use lote_jobs::submit::SubmittingCommand;
use lote_terminal::output::terminal_width;
use std::ffi::OsString;
use std::fmt::Write;

const GENERAL_HEADING: &str = "General options";
const ABOUT_INDENT: usize = 15;
/// The display order of global options: last among the general options.
const LAST_DISPLAY_ORDER: usize = 1_000;

/// All commands that are shown, each in one group. The first group has those that most users need.
const COMMAND_GROUPS: [(&str, &[&str]); 8] = [
    (
        "Everyday commands (`lote docs workstation`)",
        &[
            "up", "submit", "make", "run", "queue", "logs", "show", "wait", "retry", "cancel",
            "down", "docs",
        ],
    ),
    ("More ways to run jobs", &["job", "shell", "forward", "schedule", "remote", "slurm", "azure"]),
    ("Work on stored files (`lote docs workflow`)", &["storage", "app", "pool"]),
    ("Monitor and troubleshoot", &["status", "doctor", "usage", "events", "inspect", "console"]),
    ("Sign in", &["login", "logout", "whoami"]),
    ("Share the machines", &["fairshare", "limit", "person"]),
    (
        "Run a cluster of several machines",
        &[
            "service",
            "init",
            "coordinator",
            "worker",
            "token",
            "host",
            "node",
            "account",
            "disk",
            "backup",
            "restore",
            "recover",
            "upgrade",
        ],
    ),
    ("Other commands", &["demo", "sim", "completion", "help"]),
];

/// Options of `lote submit` and similar commands, by their ids, grouped by what a user wants to do.
const OPTION_GROUPS: [(&str, &[&str]); 10] = [
    ("Submit and follow the job", &["name", "id", "shell", "dry_run", "wait", "notify", "share"]),
    (
        "Request resources for each task",
        &["cores", "memory", "gpus", "time_limit", "exclusive", "slots", "needs"],
    ),
    (
        "Run many tasks",
        &[
            "array",
            "each",
            "each_folder",
            "table",
            "null",
            "colsep",
            "header",
            "max_parallel",
            "resume",
            "prune",
            "as_is",
            "ignore",
            "no_observe",
        ],
    ),
    ("Choose the working directory", &["here", "with", "bring", "sync", "cwd"]),
    (
        "Set up the environment",
        &["packages", "image", "variables", "env_file", "export_all", "no_export_all"],
    ),
    ("Send input", &["files", "folder", "inputs", "stdin", "no_stdin"]),
    (
        "Save output and results",
        &["stdout", "stderr", "append", "collect", "patterns", "store_in", "keep_output", "keep"],
    ),
    ("Choose when to start", &["after", "after_any", "begin", "hold", "priority", "preemptible"]),
    ("Choose the machines", &["pool", "remotes", "host", "not_host", "label"]),
    (
        "Handle failures",
        &["retries", "max_failures", "retry_memory", "signal", "if_cut_off", "no_requeue"],
    ),
];

const SHELL_COMMAND_HELP: &str =
    "Command and arguments [default: the shell of the user that the task runs as]";
const RUN_COMMAND_HELP: &str =
    "Command and arguments, run without a shell. By default, a script is read from standard input";

/// Ends the help of `lote job`, which hides the long forms of these commands.
const JOB_HELP_FOOTER: &str = "Submit jobs, follow them and cancel them with `lote submit`, \
                               `queue`, `show`, `logs`, `wait`, `retry` and `cancel`.";

const EXAMPLES: [(&str, &str); 25] = [
    (
        "run",
        "lote run -- python3 train.py data.csv
cat data.csv | lote run -- wc -l
lote run --cores 4 --memory 8G --collect 'out/*' -- ./simulate",
    ),
    (
        "shell",
        "lote shell --cores 4 --gpus 1 --time-limit 4h
lote shell -- python3",
    ),
    ("forward", "lote forward notebook 8888"),
    (
        "job submit",
        "lote submit --wait -- ./render {} ::: *.blend
lote submit --array 1-100 --cores 2 --memory 4G -- ./simulate {}
lote submit --id fit --resume --table samples.csv --stdout 'logs/{sample}.log' ./fit {reads}
lote submit --shell 'sort {} > {.}.sorted' ::: *.txt
lote submit --time-limit 2h --after prepare < fit.sh",
    ),
    (
        "make",
        "lote make count --each 'texts/*.gz' 'zcat {} | wc -w > out/{/.}.n'
lote make total 'cat out/*.n > total.txt'
lote make loud --each lote:texts/ --store '{/.}.out' 'tr a-z A-Z <{} >{/.}.out'",
    ),
    (
        "job retry",
        "lote retry frames --wait
lote retry frames --tasks 10-20",
    ),
    (
        "schedule create",
        "lote schedule create nightly --every 1d --start-after 2026-12-24T02:00Z -- python3 \
         report.py
lote schedule create sync --every 10m --window 2m < sync.sh",
    ),
    ("job cat", "lote logs sweep --all --tag"),
    (
        "job list",
        "lote queue --watch
lote queue --search train.py --state failed",
    ),
    (
        "job wait",
        "lote wait @3 @4
lote wait --all",
    ),
    (
        "job clean",
        "lote job clean --state failed,cancelled
lote job clean --older-than 30d --yes",
    ),
    ("job collect", "lote job collect frames 'out/*.png' --to pictures"),
    (
        "pool create",
        "lote pool create mine --nodes 4 --slots 2 --wait
lote pool create numpy --nodes 2 --start 'cd $AZ_BATCH_NODE_SHARED_DIR && python3 -m venv env && \
         env/bin/pip install numpy'",
    ),
    (
        "up",
        "lote up
lote up --detach
lote up --allow-join
lote up -- pytest",
    ),
    (
        "app package add",
        "lote app package add tools 1.0 ./tools --default
lote run --app tools --shell '$AZ_BATCH_APP_PACKAGE_tools/render'",
    ),
    (
        "limit set",
        "lote limit set arnold 10
lote submit --needs arnold -- ./render
lote limit set cores 64 --account vfx",
    ),
    ("inspect", "lote inspect task frames 7"),
    (
        "usage",
        "lote usage --since 30d
lote usage --by job --since 2026-12-01 --csv",
    ),
    ("token create", "lote token create --role worker --uses 4"),
    ("host drain", "lote host drain machine-3 --wait"),
    ("host reboot", "lote host reboot machine-3 --reason 'new kernel'"),
    ("host show", "lote host show machine-3"),
    ("host trust", "lote host trust login-node"),
    ("backup", "lote backup /backups/monday"),
    ("restore", "lote restore /backups/monday --data-dir cluster"),
];

/// The arguments of the program, without the layout of the help.
pub fn parser() -> Command {
    let help = Arg::new("help").short('h').long("help").action(ArgAction::Help).help("Print help");
    let version = Arg::new("version")
        .short('V')
        .long("version")
        .action(ArgAction::Version)
        .help("Print version");

    let root = crate::LoteArguments::command().disable_help_flag(true).disable_version_flag(true);
    account_option::add(root).args([help, version].map(|arg| arg.global(true)))
}

/// The arguments of the program, with their help, whose lines are not wrapped.
pub fn command() -> Command {
    command_for_width(usize::MAX)
}

fn command_for_width(width: usize) -> Command {
    let root = parser()
        .term_width(width)
        .mut_args(|arg| arg.help_heading(GENERAL_HEADING).display_order(LAST_DISPLAY_ORDER));
    let root = with_help(root, "");
    let template = root_template(&root, width);
    root.help_template(template)
}

/// Like [`command`], but fits the terminal, and has the short help if the arguments ask for it.
pub fn command_for_arguments(arguments: &[OsString]) -> Command {
    let command = command_for_width(terminal_width().unwrap_or(usize::MAX));
    let help_flag = arguments.iter().find(|word| *word == "-h" || *word == "--help");
    if help_flag.is_some_and(|word| word == "-h") { short_help::apply(command) } else { command }
}

/// Adds the help layout to a command. `path` is the command's name without `lote`.
fn with_help(command: Command, path: &str) -> Command {
    let takes_command =
        ["run", "shell", "submit", "make", "job submit", "schedule create"].contains(&path);
    // For a coordinator or worker, the data folder is a main option and not a general one.
    let is_client = command.get_arguments().any(|arg| arg.get_id().as_str() == "output");

    let submitting = match path {
        "run" => Some(SubmittingCommand::Run),
        "shell" => Some(SubmittingCommand::Shell),
        "schedule create" => Some(SubmittingCommand::Schedule),
        _ => None,
    };

    let mut command = command.mut_args(|arg| {
        let id = arg.get_id().as_str();
        let group = OPTION_GROUPS.iter().find(|(_, ids)| takes_command && ids.contains(&id));
        let is_hidden = submitting.is_some_and(|command| command.hides(id));

        match group {
            _ if is_hidden => arg.hide(true),
            None if ["run", "schedule create"].contains(&path) && id == "command" => {
                arg.help(RUN_COMMAND_HELP)
            }
            None if path == "shell" && id == "command" => arg.help(SHELL_COMMAND_HELP),
            Some((title, _)) => arg.help_heading(*title),
            None if is_client && ["data_dir", "output"].contains(&id) => {
                arg.help_heading(GENERAL_HEADING)
            }
            None if id == account_option::ID => arg.help_heading(GENERAL_HEADING),
            None => arg,
        }
    });

    if takes_command {
        // clap prints headings in the order of their first options, and `mut_arg` moves an option
        // to the end.
        let ids =
            OPTION_GROUPS.iter().flat_map(|(_, ids)| ids.iter()).chain(&["data_dir", "output"]);
        for (position, id) in ids.enumerate() {
            command = command.mut_arg(id, |arg| arg.display_order(position));
        }
    }

    let long_path = match path {
        "submit" | "wait" | "retry" => format!("job {path}"),
        "queue" => "job list".to_owned(),
        "logs" => "job cat".to_owned(),
        _ => path.to_owned(),
    };
    if let Some((_, examples)) = EXAMPLES.iter().find(|(example, _)| *example == long_path) {
        let mut text = render_heading(command.get_styles(), "Examples");
        examples.lines().for_each(|line| write!(text, "\n  {line}").expect("text grows"));
        command = command.after_help(StyledStr::from(text));
    }

    if path == "make" {
        command = command.override_usage(short_help::MAKE_USAGE);
    }
    if path == "job" {
        command = command.after_help(JOB_HELP_FOOTER);
    }

    command.mut_subcommands(|subcommand| {
        let path = format!("{path} {}", subcommand.get_name());
        with_help(subcommand, path.trim_start())
    })
}

fn render_heading(styles: &Styles, title: &str) -> String {
    let header = styles.get_header();
    format!("{header}{title}:{header:#}")
}

/// Builds the template of `lote --help`, because clap cannot group commands.
fn root_template(root: &Command, width: usize) -> StyledStr {
    let styles = root.get_styles();
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    let literal = styles.get_literal();

    for (title, names) in COMMAND_GROUPS {
        write!(text, "\n{}\n", render_heading(styles, title)).expect("text grows");
        for name in names {
            let about =
                root.find_subcommand(name).and_then(Command::get_about).map(ToString::to_string);
            let about = about.unwrap_or_else(|| "Print the help of a command".to_owned());
            let about = wrap_indented(&about, width);
            writeln!(text, "  {literal}{name:<11}{literal:#}  {about}").expect("text grows");
        }
    }

    write!(text, "\n{}\n{{options}}", render_heading(styles, GENERAL_HEADING)).expect("text grows");
    StyledStr::from(text)
}

/// Wraps the description of a command, which begins in the column [`ABOUT_INDENT`].
fn wrap_indented(about: &str, width: usize) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in about.split(' ') {
        match lines.last_mut() {
            Some(line) if ABOUT_INDENT + line.len() + word.len() < width => {
                line.extend([" ", word])
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join(&format!("\n{:ABOUT_INDENT$}", ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn help(path: &str) -> String {
        let mut command = command();
        command.build();
        let below = path
            .split_whitespace()
            .fold(&mut command, |above, name| above.find_subcommand_mut(name).unwrap());
        below.render_help().to_string()
    }

    #[test]
    fn the_help_fits_the_width() {
        let mut root = command_for_width(80);
        root.build();
        let mut text = root.render_help().to_string();
        text += &root.find_subcommand_mut("submit").unwrap().render_help().to_string();
        assert_eq!(text.lines().find(|line| line.chars().count() > 80), None);
    }

    #[test]
    fn each_command_is_in_one_group() {
        let root = command();
        let shown =
            root.get_subcommands().filter(|below| !below.is_hide_set()).map(Command::get_name);
        let mut shown: Vec<&str> = shown.chain(["help"]).collect();
        let mut grouped = COMMAND_GROUPS.map(|(_, names)| names).concat();
        shown.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(shown, grouped);
        assert!(help("").contains("Monitor and troubleshoot:\n  status "), "{}", help(""));
    }

    #[test]
    fn the_help_of_schedules_omits_refused_options() {
        let lists = |path: &str, option: &str| {
            help(path)
                .lines()
                .any(|line| line.split_whitespace().take(2).any(|word| word == option))
        };
        for option in ["--after-any", "--hold", "--begin", "--preemptible"] {
            assert!(lists("job submit", option) && !lists("schedule create", option), "{option}");
        }
        for option in ["--time-limit", "--gpus", "--label", "--no-requeue"] {
            assert!(lists("schedule create", option), "{option}");
        }
    }

    #[test]
    fn the_help_of_cores_names_the_default_of_pools_of_machines() {
        let text = help("job submit").split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(text.contains("[default: 1 in a pool of machines;"), "{text}");
    }

    #[test]
    fn examples_are_commands() {
        for (path, examples) in EXAMPLES {
            for line in examples.lines().filter_map(|line| line.find("lote ").map(|at| &line[at..]))
            {
                let line = line.split(" < ").next().unwrap_or_default();
                let words = shell_words::split(line).unwrap();
                assert!(command().try_get_matches_from(words).is_ok(), "{line}");
            }
            assert!(
                help(path).contains(&format!("Examples:\n  {}", examples.lines().next().unwrap()))
            );
        }
    }

    #[test]
    fn options_are_grouped_and_the_general_ones_come_last() {
        for path in ["run", "job submit", "pool create", "up", "job list"] {
            let text = help(path);
            let last = text.find(GENERAL_HEADING).unwrap_or_else(|| panic!("{path}: {text}"));
            assert!(text[last..].contains("--log ") && !text[..last].contains("--log "), "{text}");
            let end = text.find("Examples:").unwrap_or(text.len());
            assert!(!text[last..end].contains("--wait"), "{text}");
        }
        let ids: Vec<&str> =
            OPTION_GROUPS.iter().flat_map(|(_, ids)| ids.iter().copied()).collect();
        let root = command();
        let submit = root.find_subcommand("submit").unwrap();
        let known = |id: &&str| submit.get_arguments().any(|arg| arg.get_id().as_str() == *id);
        assert_eq!(ids.iter().find(|id| !known(id)), None);
        assert!(!help("run").contains("--array") && !help("run").contains(":::"));
        assert!(help("job submit").contains("--array"));
        let parsed =
            command().try_get_matches_from(["lote", "run", "--array", "1-3", "--", "true"]);
        assert!(parsed.is_ok(), "it is `lote run` that says why not");
    }
}
