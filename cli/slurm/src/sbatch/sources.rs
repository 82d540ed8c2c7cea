//! Merges the options of the script, of `SBATCH_…` variables and of the command line.

use super::{COMMAND, failed};
use crate::call::{Call, End};
use lote_jobs::submit::getopt::pasted_letter;
use lote_jobs::submit::slurm::{Directive, Directives, OPTIONS, directives};

/// Variables that have another name than their option.
const VARIABLES: [(&str, &str); 4] =
    [("ARRAY_INX", "array"), ("MEM_PER_NODE", "mem"), ("TIMELIMIT", "time"), ("DEBUG", "verbose")];
/// Options that take lists of names.
const LISTS: [&str; 7] =
    ["partition", "constraint", "nodelist", "exclude", "dependency", "licenses", "reservation"];
/// These options override each other.
const MEMORY: [&str; 3] = ["mem", "mem-per-cpu", "mem-per-gpu"];

/// Merges the options from all sources. The command line overrides variables, which override the
/// script.
pub fn merge_options(
    call: &Call,
    script: &str,
    variables: impl Iterator<Item = (String, String)>,
) -> Result<Directives, End> {
    let mut all = directives(script);
    if let Some(unknown) = all.iter().find(|directive| !is_option(&directive.option)) {
        let why = match unknown.option.as_str() {
            "hetjob" => {
                "heterogeneous jobs are not supported; submit a job for each part".to_owned()
            }
            option => format!("unrecognized option '{option}'{}", pasted_letter(option)),
        };
        return Err(failed(format!("line {} of the script: {why}", unknown.line)));
    }

    let mut variables: Vec<(String, String)> = variables.collect();
    variables.sort();
    let of_variables =
        variables.into_iter().filter_map(|(name, value)| Some((option_of_variable(&name)?, value)));
    let typed = call.options().map(|(option, value)| (option.to_owned(), value.to_owned()));
    all.extend(of_variables.chain(typed).map(|(option, value)| Directive {
        line: 0,
        option,
        value,
    }));

    let mut all = Directives(all);
    drop_overridden(&mut all);

    // The command line was judged when it was parsed.
    let untyped = all.0.iter().filter(|directive| !call.has(&directive.option));
    COMMAND
        .judge(untyped.map(|directive| (directive.option.as_str(), directive.value.as_str())))?;
    Ok(all)
}

fn is_option(name: &str) -> bool {
    OPTIONS.iter().any(|known| known.name == name)
}

fn option_of_variable(variable: &str) -> Option<String> {
    let name = variable.strip_prefix("SBATCH_")?;
    let option = match VARIABLES.iter().find(|(known, _)| *known == name) {
        Some((_, option)) => (*option).to_owned(),
        None => name.to_lowercase().replace('_', "-"),
    };
    // Variables that name no option are internal to Slurm.
    is_option(&option).then_some(option)
}

fn drop_overridden(all: &mut Directives) {
    // Job templates often leave a list empty. An empty list also cancels earlier values of the
    // option.
    for list in LISTS {
        if all.value(list) == Some("") {
            all.take(list);
        }
    }

    if let Some(last) = all.last_of(&MEMORY).map(|directive| directive.option.clone()) {
        all.0.retain(|directive| {
            !MEMORY.contains(&directive.option.as_str()) || directive.option == last
        });
    }

    all.0.retain(|directive| {
        directive.option != "gres" || !["", "none"].contains(&directive.value.as_str())
    });
}
