//! Merges the options of the script, of `SBATCH_…` variables and of the command line.

use super::{COMMAND, failure};
use crate::invocation::{EarlyExit, SlurmInvocation};
use lote_jobs::submit::options::getopt::lookalike_hint;
use lote_jobs::submit::options::slurm::{Directive, Directives, OPTIONS, parse_directives};

/// Variables that have another name than their option.
const RENAMED_VARIABLES: [(&str, &str); 4] =
    [("ARRAY_INX", "array"), ("MEM_PER_NODE", "mem"), ("TIMELIMIT", "time"), ("DEBUG", "verbose")];
/// Options that take lists of names.
const LIST_OPTIONS: [&str; 7] =
    ["partition", "constraint", "nodelist", "exclude", "dependency", "licenses", "reservation"];
/// These options override each other.
const MEMORY_OPTIONS: [&str; 3] = ["mem", "mem-per-cpu", "mem-per-gpu"];

/// Merges the options from all sources. The command line overrides variables, which override the
/// script.
pub fn merge_options(
    invocation: &SlurmInvocation,
    script: &str,
    variables: impl Iterator<Item = (String, String)>,
) -> Result<Directives, EarlyExit> {
    let mut merged = parse_directives(script);
    if let Some(unknown) = merged.iter().find(|directive| !is_option(&directive.option)) {
        let reason = match unknown.option.as_str() {
            "hetjob" => {
                "heterogeneous jobs are not supported; submit a job for each part".to_owned()
            }
            option => format!("unrecognized option '{option}'{}", lookalike_hint(option)),
        };
        return Err(failure(format!("line {} of the script: {reason}", unknown.line)));
    }

    let mut variables: Vec<(String, String)> = variables.collect();
    variables.sort();
    let from_variables = variables
        .into_iter()
        .filter_map(|(name, value)| Some((option_for_variable(&name)?, value)));
    let from_command_line =
        invocation.options().map(|(option, value)| (option.to_owned(), value.to_owned()));
    merged.extend(from_variables.chain(from_command_line).map(|(option, value)| Directive {
        line: 0,
        option,
        value,
    }));

    let mut merged = Directives(merged);
    drop_overridden(&mut merged);

    // The command line was checked when it was parsed.
    let unchecked = merged.0.iter().filter(|directive| !invocation.has(&directive.option));
    COMMAND.check_options(
        unchecked.map(|directive| (directive.option.as_str(), directive.value.as_str())),
    )?;
    Ok(merged)
}

fn is_option(name: &str) -> bool {
    OPTIONS.iter().any(|spec| spec.name == name)
}

fn option_for_variable(variable: &str) -> Option<String> {
    let name = variable.strip_prefix("SBATCH_")?;
    let option = match RENAMED_VARIABLES.iter().find(|(known, _)| *known == name) {
        Some((_, option)) => (*option).to_owned(),
        None => name.to_lowercase().replace('_', "-"),
    };
    // Variables that name no option are internal to Slurm.
    is_option(&option).then_some(option)
}

fn drop_overridden(directives: &mut Directives) {
    // Job templates often leave a list empty. An empty list also cancels earlier values of the
    // option.
    for list in LIST_OPTIONS {
        if directives.value(list) == Some("") {
            directives.take(list);
        }
    }

    if let Some(last) =
        directives.last_of(&MEMORY_OPTIONS).map(|directive| directive.option.clone())
    {
        directives.0.retain(|directive| {
            !MEMORY_OPTIONS.contains(&directive.option.as_str()) || directive.option == last
        });
    }

    directives.0.retain(|directive| {
        directive.option != "gres" || !["", "none"].contains(&directive.value.as_str())
    });
}
