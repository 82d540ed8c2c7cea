//! Finds the program and the arguments of each rank, on the command line or in the `--multi-prog`
//! file.

use crate::request::StepRequest;
use anyhow::{Context, anyhow};
use lote_types::parse::array_ranges::NumberRange;
use std::path::{Path, PathBuf};

pub fn rank_commands(
    request: &StepRequest,
    multi_prog: Option<&str>,
    tasks: usize,
    folder: &Path,
) -> anyhow::Result<Vec<(PathBuf, Vec<String>)>> {
    let with_program = |arguments: Vec<String>| (find_program(&arguments[0], folder), arguments);
    let Some(text) = multi_prog else {
        return Ok(vec![with_program(request.command.clone()); tasks]);
    };

    let file = &request.command[0];
    let extra_arguments = &request.command[1..];
    let commands = parse_multi_prog(text, tasks).with_context(|| format!("--multi-prog {file}"))?;
    Ok(commands
        .into_iter()
        .map(|arguments| with_program([&arguments, extra_arguments].concat()))
        .collect())
}

/// Parses a `--multi-prog` file: each line has ranks or `*`, then a command. `%t` is the rank, and
/// `%o` its offset in the line's ranks.
fn parse_multi_prog(text: &str, tasks: usize) -> anyhow::Result<Vec<Vec<String>>> {
    let mut commands = vec![None; tasks];
    for line in text.replace("\\\n", "").lines() {
        let fields = shell_words::split(line).with_context(|| format!("`{line}`"))?;
        let Some((ranks, command)) = fields.split_first() else { continue };
        anyhow::ensure!(!command.is_empty(), "`{line}` does not specify a program");

        let ranks: Vec<usize> = match ranks.as_str() {
            "*" => (0..tasks).filter(|rank| commands[*rank].is_none()).collect(),
            list => {
                let ranges =
                    list.split(',').map(str::parse).collect::<Result<Vec<NumberRange>, _>>();
                let ranks = ranges
                    .map_err(|reason| anyhow!("`{line}`: {reason}"))?
                    .into_iter()
                    .flat_map(NumberRange::numbers);
                ranks.take(tasks + 1).map(|rank| rank as usize).collect()
            }
        };

        for (offset, rank) in ranks.into_iter().enumerate() {
            let fill = |word: &String| {
                word.replace("%t", &rank.to_string()).replace("%o", &offset.to_string())
            };
            let slot = commands.get_mut(rank).filter(|command| command.is_none());
            *slot.with_context(|| {
                format!(
                    "task {rank} is listed twice, or is not among the step's {tasks} tasks \
                     (--ntasks)"
                )
            })? = Some(command.iter().map(fill).collect());
        }
    }

    commands
        .into_iter()
        .enumerate()
        .map(|(rank, command)| command.with_context(|| format!("there is no line for task {rank}")))
        .collect()
}

/// Searches this process's `PATH` (the step may have no `PATH`), and then the step's folder.
fn find_program(program: &str, folder: &Path) -> PathBuf {
    if program.contains('/') {
        return folder.join(program);
    }

    which::which_in(program, std::env::var_os("PATH"), folder)
        .or_else(|_| which::which_in(program, Some("."), folder))
        .unwrap_or_else(|_| program.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rank_has_one_line() {
        let commands = parse_multi_prog("# ranks\n1,3 a %t:%o\n\n* b 'x y'\n", 4).unwrap();
        assert_eq!(
            commands.iter().map(|arguments| arguments.join("|")).collect::<Vec<_>>(),
            ["b|x y", "a|1:0", "b|x y", "a|3:1"]
        );
        for (text, reason) in [
            ("0 a", "no line for task 1"),
            ("0-2 a", "task 2"),
            ("0-1 a\n1 b", "task 1"),
            ("*", "not specify a program"),
        ] {
            assert!(parse_multi_prog(text, 2).unwrap_err().to_string().contains(reason), "{text}");
        }
    }
}
