//! Refuses a job of one task whose script asks for an array, because only one part would run.

use crate::submit::LocalJob;
use crate::submit::options::script::SCRIPT_BYTES_MAX;
use crate::submit::options::slurm::{find_foreign_array, parse_directives};
use anyhow::bail;
use lote_files::find_script::find_batch_script;
use lote_sweeps::shell_line::ShellLine;
use lote_types::parse::array_ranges::TaskNumbers;
use std::fs::File;
use std::io::Read;

/// The variables that tell a script which part it runs, in Slurm, PBS, Grid Engine and LSF.
const INDEX_VARIABLES: [&str; 5] =
    ["SLURM_ARRAY_TASK_ID", "PBS_ARRAY_INDEX", "PBS_ARRAYID", "SGE_TASK_ID", "LSB_JOBINDEX"];

/// Call this after the script's directives have been applied.
pub(in crate::submit) fn check(job: &LocalJob) -> anyhow::Result<()> {
    let line = ShellLine::parse(job.tasks.shell_line.as_deref().unwrap_or_default());
    let is_given = |name: &&str| {
        let mut words = line.commands().iter().flatten();
        words.any(|word| word.starts_with(&format!("{name}="))) || job.place.passes(name)
    };
    if job.tasks.is_sweep() || job.inputs.has_selection() || INDEX_VARIABLES.iter().any(is_given) {
        return Ok(());
    }

    let own_script = job.script.iter().map(|script| script.text.clone());
    for text in own_script.chain(read_scripts_of(&line)) {
        let directives = parse_directives(&text);
        if let Some(array) = directives.iter().find(|directive| directive.option == "array") {
            bail!(
                "{} would be ignored, so only one part would run; give `lote submit` or `lote \
                 make` only the script's name, or `--array {} --env 'SLURM_ARRAY_TASK_ID={{}}'`. \
                 To run one part, add `--env SLURM_ARRAY_TASK_ID=NUMBER`",
                array.location(),
                array.value.split('%').next().unwrap_or_default()
            );
        }
        if let Some((number, directive)) = find_foreign_array(&text) {
            bail!(
                "`{directive}` on line {number} of the script would be ignored, so only one part \
                 would run; add `{}`",
                equivalent_options(directive, &text)
            );
        }
    }
    Ok(())
}

/// The options that do what the array directive of another scheduler asks for.
fn equivalent_options(directive: &str, script: &str) -> String {
    let words: Vec<&str> = directive.split_whitespace().collect();
    let (usual_variable, option) = match words.first().copied() {
        Some("#$") => ("SGE_TASK_ID", "-t"),
        Some("#BSUB") => ("LSB_JOBINDEX", "-J"),
        _ if words.contains(&"-J") => ("PBS_ARRAY_INDEX", "-J"),
        _ => ("PBS_ARRAYID", "-t"),
    };
    // The index may also be read by a program that the script starts.
    let mut variables = INDEX_VARIABLES.to_vec();
    variables.retain(|name| *name == usual_variable || script.contains(name));
    let variables: String = variables.iter().map(|name| format!(" --env '{name}={{}}'")).collect();

    let value = words.iter().skip_while(|word| **word != option).nth(1).unwrap_or(&"");
    let range = value.rsplit('[').next().and_then(|rest| rest.split([']', '%']).next());
    let range = range.filter(|range| range.parse::<TaskNumbers>().is_ok());
    format!("--array {}{variables}", range.unwrap_or("RANGE"))
}

/// The beginnings of the scripts that the commands of a line of shell run.
fn read_scripts_of(line: &ShellLine<'_>) -> impl Iterator<Item = String> {
    line.commands().iter().filter_map(|words| {
        let is_prefix = |word: &&String| word.contains('=') || ["exec", "time"].contains(&&***word);
        let command = &words[words.iter().take_while(is_prefix).count()..];

        let path = find_batch_script(command).filter(|path| path.is_file())?;
        let mut bytes = Vec::new();
        File::open(path).ok()?.take(SCRIPT_BYTES_MAX).read_to_end(&mut bytes).ok()?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    })
}
