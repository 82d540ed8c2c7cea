//! A task's [`ProcessSettings`] in the form of older releases: a shell line around the command, and
//! variables.
//!
//! This is the only converter. The leader uses it for older workers, a worker for an older keeper,
//! and a coordinator for tasks that it stores below cluster version 11.

use crate::model::{EnvironmentSetting, OutputTo};
use crate::parse::shell;
use crate::spec::TaskSpec;
use crate::spec::process::{
    FOLDER_VARIABLE, FileSums, INPUT_FILE, ProcessLimit, ProcessSettings, ProgramKind, SCRIPT_FILE,
    SUMS_FILE,
};
use serde_json::Value;
use shell_words::quote;

/// The variable that holds the script or the input.
pub const TEXT_VARIABLE: &str = "LOTE_TEXT";
/// The variable that holds the exported functions, quoted.
const FUNCTIONS_VARIABLE: &str = "LOTE_FUNCTIONS";
/// The property of `others` that holds the process in a worker's record of a running attempt.
const SAVED_PROCESS: &str = "process";
const SAVED_ASSIGNMENT: &str = "assignment";
/// The shell expression for the host name. It falls back to `uname`, because workers before release
/// 8974e15 do not set `LOTE_HOST`.
const HOST_EXPRESSION: &str = "\"${LOTE_HOST:-$(uname -n)}\"";
const ENTER_FOLDER: &str = "\
    cd -- \"$LOTE_SUBMIT_DIR\" || { \
    echo \"lote: this task runs as $(id -un 2>/dev/null || id -u), \
    who cannot enter $LOTE_SUBMIT_DIR\" >&2; \
    exit 126; }; ";

/// Replaces the task's process by a command line and variables with the same effect. Leaves other
/// tasks as they are.
pub fn to_shell_line(task: &mut TaskSpec) {
    let Some(process) =
        task.process.take().filter(|process| **process != ProcessSettings::default())
    else {
        return;
    };

    let setting = |name: &str, value| EnvironmentSetting { name: name.to_owned(), value };
    let mut variables: Vec<_> = process.variables().collect();
    variables.extend(process.text.clone().map(|text| setting(TEXT_VARIABLE, text)));
    if !process.functions.is_empty() {
        let functions = process
            .functions
            .iter()
            .map(|function| format!("{}={}", function.name, function.value));
        variables.push(setting(FUNCTIONS_VARIABLE, shell_words::join(functions)));
    }

    task.environment.retain(|old| variables.iter().all(|new| new.name != old.name));
    task.environment.extend(variables);

    if process.folder.is_some() {
        for file in
            task.output_files.iter_mut().filter(|file| !file.pattern.starts_with(['/', '$']))
        {
            file.pattern = format!("${{{FOLDER_VARIABLE}}}/{}", file.pattern);
        }
    }

    // The name of a script becomes the shell's `$0`, so that only the arguments are in `$@`.
    let name = if process.start.is_script() { "" } else { " lote" };
    let line =
        shell::join(&["/bin/sh".to_owned(), "-c".to_owned(), wrapper_script(&process, task)]);
    task.command_line = format!("{line}{name} {}", task.command_line);
}

fn wrapper_script(process: &ProcessSettings, task: &TaskSpec) -> String {
    let file = |name: &str| format!("\"$AZ_BATCH_TASK_WORKING_DIR/{name}\"");
    let mut line = process.sums.as_ref().map(verify_sums).unwrap_or_default();
    if let Some(name) = process.start.file().filter(|_| process.text.is_some()) {
        let file = file(name);
        line += &format!(
            "printf %s \"${TEXT_VARIABLE}\" > {file} && chmod 700 {file} || exit 126; unset \
             {TEXT_VARIABLE}; "
        );
    }

    line.extend(process.umask.map(|umask| format!("umask {umask:03o}; ")));
    line.extend(process.folder.as_ref().map(|_| ENTER_FOLDER));
    line.extend(
        process
            .output_of(task.id.as_str())
            .map(|output| redirect(&output, task.earlier_output_suffix().as_deref())),
    );
    if process.checks_tmpdir {
        line += "[ -d \"$TMPDIR\" ] || unset TMPDIR; ";
    }
    line.extend(process.limits.iter().map(|(limit, value)| ulimit(*limit, *value)));

    let (program, input) = match process.start {
        ProgramKind::Command => (String::new(), String::new()),
        ProgramKind::CommandWithInput => (String::new(), format!(" < {}", file(INPUT_FILE))),
        _ if process.slurm.is_some() => {
            (format!("\"$LOTE_PROGRAM\" slurm inside {} ", file(SCRIPT_FILE)), String::new())
        }
        ProgramKind::Script => (file(SCRIPT_FILE) + " ", String::new()),
        ProgramKind::ShellScript => {
            (format!("\"$(command -v bash || echo sh)\" {} ", file(SCRIPT_FILE)), String::new())
        }
    };

    line + &if process.functions.is_empty() {
        format!("exec {program}\"$@\"{input}")
    } else {
        format!(
            "set -- {program}\"$@\"; eval \"set -- ${FUNCTIONS_VARIABLE} \\\"\\$@\\\"\"; unset \
             {FUNCTIONS_VARIABLE}; exec env \"$@\"{input}"
        )
    }
}

/// Checks that the working directory has the listed files, unchanged, and no others. The list is
/// then removed, so that the command sees only its own files.
fn verify_sums(FileSums { hash, count }: &FileSums) -> String {
    format!(
        "(cd \"$AZ_BATCH_TASK_WORKING_DIR\" && [ \"$(sha256sum < {SUMS_FILE})\" = \"{hash}  -\" ] \
         && [ \"$(find . -type f | wc -l)\" -eq {} ] && sha256sum -c {SUMS_FILE} >/dev/null && rm \
         -f {SUMS_FILE}) || {{ echo 'lote: files were changed on their way' >&2; exit 126; }}; ",
        u64::from(*count) + 1
    )
}

/// Builds the shell code that redirects the output. The shell opens the files itself: a worker of
/// 8974e15 would open them without the umask, and older workers not at all.
fn redirect(output: &OutputTo, suffix: Option<&str>) -> String {
    let quote_path =
        |path: &str| path.split("%N").map(quote).collect::<Vec<_>>().join(HOST_EXPRESSION);
    let mut line = String::new();

    for path in output.paths() {
        let folder =
            path.rsplit_once('/').map(|(folder, _)| folder).filter(|folder| !folder.is_empty());
        line.extend(
            folder.map(quote_path).map(|folder| format!("[ -d {folder} ] || mkdir -p {folder}; ")),
        );
        if let Some(suffix) = suffix.filter(|_| !output.append) {
            let path = quote_path(path);
            line += &format!("[ -f {path} ] && [ ! -L {path} ] && mv -f {path} {path}{suffix}; ");
        }
        line += &format!(
            "true {} {} || exit 126; ",
            if output.append { ">>" } else { ">" },
            quote_path(path)
        );
    }

    line.extend(output.stdout.as_deref().map(|path| format!("exec >> {}; ", quote_path(path))));
    line.extend(output.stderr.as_deref().map(|path| format!("exec 2>> {}; ", quote_path(path))));
    line
}

fn ulimit(limit: ProcessLimit, value: Option<u64>) -> String {
    let (option, unit) = match limit {
        ProcessLimit::As => ('v', 1_024),
        ProcessLimit::Core => ('c', 512),
        ProcessLimit::Cpu => ('t', 1),
        ProcessLimit::Data => ('d', 1_024),
        ProcessLimit::Fsize => ('f', 512),
        ProcessLimit::Memlock => ('l', 1_024),
        ProcessLimit::Nofile => ('n', 1),
        ProcessLimit::Nproc => ('u', 1),
        ProcessLimit::Rss => ('m', 1_024),
        ProcessLimit::Stack => ('s', 1_024),
    };

    let value = value.map_or_else(|| "unlimited".to_owned(), |value| (value / unit).to_string());
    let fallback = match limit {
        // Fall back to `-p`, which is the option for this limit in dash.
        ProcessLimit::Nproc => format!("-p {value}"),
        _ => format!("-{option} $(ulimit -H -{option})"),
    };
    format!("{{ ulimit -S -{option} {value} || ulimit -S {fallback}; }} 2>/dev/null; ")
}

/// Moves the process and the assignment into `others`, for a worker's record of a running attempt,
/// which has the format of older releases.
pub(super) fn save(task: &mut TaskSpec) {
    if let Some(assignment) = task.assignment.take() {
        task.others.set(SAVED_ASSIGNMENT, serde_json::to_value(assignment).unwrap_or_default());
    }

    let Some(process) = task.process.take() else { return };
    // The process has already started, so save only the settings for its output locations and its
    // warning signal.
    let ProcessSettings { folder, output, slurm, warns_of_requeue, .. } = *process;
    let saved =
        ProcessSettings { folder, output, slurm, warns_of_requeue, ..ProcessSettings::default() };
    task.others.set(SAVED_PROCESS, serde_json::to_value(saved).unwrap_or_default());
}

/// Reverses [`save`].
pub(super) fn restore(task: &mut TaskSpec) {
    if let Some(assignment) = task.others.get(SAVED_ASSIGNMENT) {
        task.assignment = Some(assignment);
        task.others.set(SAVED_ASSIGNMENT, Value::Null);
    }
    if let Some(process) = task.others.get(SAVED_PROCESS) {
        task.process = Some(process);
        task.others.set(SAVED_PROCESS, Value::Null);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::TaskId;

    fn task(command_line: &str, process: ProcessSettings) -> TaskSpec {
        let plain = TaskSpec::new(TaskId::new("7").unwrap(), command_line.to_owned());
        TaskSpec { process: Some(Box::new(process)), ..plain }
    }

    #[test]
    fn a_plain_command_stays_as_it_is() {
        let mut plain = task("render {}", ProcessSettings::default());
        to_shell_line(&mut plain);
        assert_eq!((plain.command_line.as_str(), plain.process), ("render {}", None));
    }

    #[test]
    fn a_record_of_an_attempt_keeps_the_places_of_its_results() {
        let folder = Some("/a".to_owned());
        let assignment = Some(Box::new(crate::model::Assignment {
            job: 3,
            outlives_lease: true,
            ..Default::default()
        }));
        let before = TaskSpec {
            assignment,
            ..task("x", ProcessSettings { folder, ..ProcessSettings::default() })
        };
        let mut saved = before.clone();
        save(&mut saved);
        assert_eq!(saved.process, None);
        restore(&mut saved);
        assert_eq!(saved, before);
    }
}
