//! Generates `docs/reference/commands.md` from the program's help texts: `cargo xtask docs`.

use clap::{Arg, Command};
use std::fmt::Write;

/// Nearly every command has these options, so the reference lists them once.
const COMMON_OPTIONS: [&str; 6] = ["data-dir", "output", "help", "log", "log-json", "version"];

const INTRODUCTION: &str = "\
# Commands

`cargo xtask docs` generates this page from the program's help. Every command takes `--help`. Most \
take `--data-dir FOLDER`, the folder with the cluster's settings \
([the default](../guides/workstation.md#which-cluster-a-command-uses)), and `--output json` for programs.

You can also put the settings of `lote up`, `coordinator` and `worker` in a TOML file, and pass it \
with `--config FILE`. An option overrides its environment variable, which overrides the file.

Some commands also have a long form, which the help does not list: `lote job submit`, `job show`, \
`job wait`, `job retry`, `job cancel`, `job list` for `queue`, and `job cat` for `logs`.
";

fn escape_cell(text: &str) -> String {
    text.replace('|', "\\|").split_whitespace().collect::<Vec<_>>().join(" ")
}

/// The table row of an argument: its syntax, description and default.
fn render_row(argument: &Arg) -> String {
    let values: Vec<String> = argument
        .get_value_names()
        .unwrap_or_default()
        .iter()
        .map(|name| format!("<{name}>"))
        .collect();
    let takes_values = argument.get_action().takes_values();
    let name = match argument.get_long() {
        Some(long) if takes_values => format!("--{long} {}", values.join(" ")),
        Some(long) => format!("--{long}"),
        None => values.join(" "),
    };

    let help = argument.get_help().unwrap_or_else(|| panic!("{name} has no help text"));
    let mut text = escape_cell(&help.to_string());
    let possible: Vec<String> = argument
        .get_possible_values()
        .iter()
        .filter(|value| takes_values && !value.is_hide_set())
        .map(|value| format!("`{}`", value.get_name()))
        .collect();
    if !possible.is_empty() {
        write!(text, " ({})", possible.join(", ")).expect("text grows");
    }

    let default: Vec<&str> =
        argument.get_default_values().iter().filter_map(|value| value.to_str()).collect();
    let default = if takes_values && !default.is_empty() {
        format!("`{}`", default.join(","))
    } else {
        String::new()
    };

    let variable =
        argument.get_env().and_then(|name| name.to_str()).map(|name| format!("`{name}`"));
    format!(
        "| `{}` | {text} | {default} | {} |\n",
        escape_cell(&name),
        variable.unwrap_or_default()
    )
}

fn write_command(page: &mut String, command: &Command, path: &str, submit_rows: &[String]) {
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    let is_specific =
        |argument: &&Arg| argument.get_long().is_none_or(|long| !COMMON_OPTIONS.contains(&long));
    let arguments: Vec<&Arg> = command
        .get_arguments()
        .filter(|argument| !argument.is_hide_set())
        .filter(is_specific)
        .collect();
    write!(page, "\n## `{path}`\n\n{}.\n", escape_cell(&about).trim_end_matches('.'))
        .expect("text grows");

    let is_like_submit =
        path != "lote submit" && arguments.iter().any(|argument| argument.get_id() == "export_all");
    let (shared, arguments): (Vec<&Arg>, Vec<&Arg>) = arguments.into_iter().partition(|argument| {
        is_like_submit
            && argument.get_long().is_some()
            && submit_rows.contains(&render_row(argument))
    });
    if !shared.is_empty() {
        let names: Vec<String> = shared
            .iter()
            .filter_map(|argument| Some(format!("`--{}`", argument.get_long()?)))
            .collect();
        write!(
            page,
            "\nThese options are as in [`lote submit`](#lote-submit): {}.\n",
            names.join(", ")
        )
        .expect("text grows");
    }

    let headings =
        [None].into_iter().chain(super::OPTION_GROUPS.iter().map(|(heading, _)| Some(*heading)));
    for heading in headings.filter(|_| !command.has_subcommands()) {
        let find_heading = |argument: &Arg| {
            super::OPTION_GROUPS
                .iter()
                .map(|(name, _)| *name)
                .find(|name| argument.get_help_heading() == Some(name))
        };

        let rows: String = arguments
            .iter()
            .filter(|argument| find_heading(argument) == heading)
            .map(|argument| render_row(argument))
            .collect();
        if !rows.is_empty() {
            write!(
                page,
                "\n| {} | | default | variable |\n| --- | --- | --- | --- |\n{rows}",
                heading.unwrap_or("Argument")
            )
            .expect("text grows");
        }
    }

    for subcommand in command
        .get_subcommands()
        .filter(|subcommand| !subcommand.is_hide_set() && subcommand.get_name() != "help")
    {
        write_command(page, subcommand, &format!("{path} {}", subcommand.get_name()), submit_rows);
    }
}

#[test]
fn the_manual_has_all_commands() {
    let mut lote = crate::help::command();
    lote.build();
    let mut page = INTRODUCTION.to_owned();
    let submit = lote.find_subcommand("submit").expect("the command exists");
    let common: Vec<String> =
        submit.get_arguments().filter(|argument| !argument.is_hide_set()).map(render_row).collect();
    for command in lote
        .get_subcommands()
        .filter(|command| !command.is_hide_set() && command.get_name() != "help")
    {
        write_command(&mut page, command, &format!("lote {}", command.get_name()), &common);
    }
    expect_test::expect_file!["../../../../docs/reference/commands.md"].assert_eq(&page);
}
