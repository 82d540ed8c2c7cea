//! Finds the processes that run on a service's data folder, and the options of one that was started
//! by hand.

use super::environment_file::Variables;
use super::{install_paths, system_tools};
use crate::embedded::other_instances;
use crate::embedded::up_process::UpProcess;
use crate::servers::member_settings::{CoordinatorArguments, WorkerArguments};
use anyhow::{Context, ensure};
use clap::Args;
use clap::parser::ValueSource;
use lote_terminal::log::LogArguments;
use lote_types::model::MemberRole;
use procfs::process::Process;
use rustix::process::Signal;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const PROC_FILE_BYTES_MAX: u64 = 8 << 20;
/// Settings that have no command-line option.
pub const GPU_VARIABLES: [&str; 2] = ["CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES"];
/// The unit names the folder, and a token is needed only once.
const DROPPED_VARIABLES: [&str; 2] = ["LOTE_DATA_DIR", "LOTE_JOIN"];

fn proc_dir(pid: i32) -> PathBuf {
    format!("/proc/{pid}").into()
}

fn all_processes() -> anyhow::Result<impl Iterator<Item = Process>> {
    Ok(procfs::process::all_processes().context("could not read /proc")?.flatten())
}

fn is_same_file(left: &Path, right: &Path) -> bool {
    let identity =
        |path: &Path| fs::metadata(path).map(|metadata| (metadata.dev(), metadata.ino()));
    matches!((identity(left), identity(right)), (Ok(left), Ok(right)) if left == right)
}

pub fn runs_program(pid: i32, program: &Path) -> bool {
    is_same_file(&proc_dir(pid).join("exe"), program)
}

/// The process that has locked a data folder. Any user can imitate a member's arguments, but not
/// its lock.
pub fn lock_holder(data_dir: &Path) -> anyhow::Result<Option<i32>> {
    let lock = data_dir.join("lock");
    let holds_lock = |pid: &i32| {
        let process_dir = proc_dir(*pid);
        fs::read_dir(process_dir.join("fd")).into_iter().flatten().flatten().any(|file| {
            // The file itself is looked at last, because it may be on a file server that hangs.
            fs::read_link(file.path()).is_ok_and(|target| target.ends_with("lock"))
                && fs::read_to_string(process_dir.join("fdinfo").join(file.file_name()))
                    .is_ok_and(|info| info.contains("FLOCK"))
                && is_same_file(&file.path(), &lock)
        })
    };

    Ok(all_processes()?.map(|process| process.pid).find(holds_lock))
}

/// The keepers of the service's worker.
pub fn keepers() -> anyhow::Result<Vec<i32>> {
    let worker_dir = install_paths::member_dir(MemberRole::Worker);
    let worker_dir = worker_dir
        .canonicalize()
        .with_context(|| format!("could not resolve {}", worker_dir.display()))?;

    let is_keeper = |process: &Process| {
        other_instances::keeper_folder(process)
            .is_some_and(|folder| folder.starts_with(&worker_dir))
            && process.uid().is_ok_and(|user| user == 0)
    };
    Ok(all_processes()?.filter(is_keeper).map(|process| process.pid).collect())
}

/// Signals a process, and waits for its end.
pub fn stop(pid: i32, signal: Signal) -> anyhow::Result<()> {
    let Some(process) = UpProcess::from_pid(pid) else { return Ok(()) };
    process.signal(signal)?;

    let has_ended = || {
        ensure!(!process.is_running(), "process {pid} did not exit");
        Ok(())
    };
    system_tools::retry(|| true, has_ended)
}

/// The options of a running member, as the variables that give a service the same options.
pub fn read_options(pid: i32, role: MemberRole) -> anyhow::Result<Variables> {
    let process_dir = proc_dir(pid);
    let read_strings = |file: &str| -> anyhow::Result<Vec<String>> {
        let bytes =
            lote_client::text_encoding::read_bytes(&process_dir.join(file), PROC_FILE_BYTES_MAX)?;
        Ok(String::from_utf8_lossy(&bytes).split_terminator('\0').map(str::to_owned).collect())
    };
    let parse_variable = |entry: &String| {
        entry.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()))
    };

    let environment: Variables =
        read_strings("environ")?.iter().filter_map(parse_variable).collect();
    ensure!(
        environment.get("SYSTEMD_EXEC_PID") != Some(&pid.to_string()),
        "the process belongs to another service (see `systemctl status {pid}`); disable and stop \
         that service first"
    );

    let mut options = as_variables(role, read_strings("cmdline")?, &environment)?;
    if let Some(file) = options.get_mut("LOTE_CONFIG") {
        let path = fs::read_link(process_dir.join("cwd"))?.join(&*file);
        let is_hidden = ["/home", "/root", "/tmp"].iter().any(|folder| path.starts_with(folder));
        ensure!(
            !is_hidden,
            "the service might not be able to read the --config file {}; move that file to /etc",
            path.display()
        );
        *file = path.display().to_string();
    }
    Ok(options)
}

fn as_variables(
    role: MemberRole,
    mut arguments: Vec<String>,
    environment: &Variables,
) -> anyhow::Result<Variables> {
    let position = arguments.iter().position(|word| *word == role.to_string());
    arguments.remove(position.with_context(|| format!("the process is not `lote {role}`"))?);

    let command = LogArguments::augment_args(clap::Command::new("lote"));
    let command = match role {
        MemberRole::Coordinator => CoordinatorArguments::augment_args(command),
        MemberRole::Worker => WorkerArguments::augment_args(command),
    };

    // A member hides its `--join`, which `--replace` requires.
    let parser = command
        .clone()
        .mut_args(|option| option.env(None).requires(clap::builder::Resettable::Reset));
    let matches = parser.try_get_matches_from(arguments)?;

    let mut variables = environment.clone();
    variables.retain(|name, _| GPU_VARIABLES.contains(&name.as_str()));

    for option in command.get_arguments() {
        let Some(name) = option.get_env().and_then(|name| name.to_str()) else { continue };
        let id = option.get_id().as_str();
        if matches.value_source(id) == Some(ValueSource::CommandLine) {
            let values: Vec<_> = matches
                .get_raw(id)
                .into_iter()
                .flatten()
                .map(|value| value.to_string_lossy())
                .collect();
            variables.insert(name.to_owned(), values.join(","));
        } else if let Some(value) = environment.get(name) {
            variables.insert(name.to_owned(), value.clone());
        }
    }

    // This flag has no variable of its own.
    if matches.get_flag("no_discover") {
        variables
            .insert(crate::membership::discovery_switch::VARIABLE.to_owned(), "false".to_owned());
    }

    variables.retain(|name, _| !DROPPED_VARIABLES.contains(&name.as_str()));
    Ok(variables)
}

#[cfg(test)]
mod tests {
    use super::super::environment_file::parse;
    use super::*;

    #[test]
    fn options_override_variables_and_no_token_is_kept() {
        let words = "lote --log info coordinator --data-dir d --replace old --discover --peer a \
                     --peer=b --name new";
        let environment = parse("LOTE_NAME=old\nLOTE_DOMAIN=lab\nLOTE_JOIN=pipe:3\nPASSWORD=x");
        assert_eq!(
            as_variables(MemberRole::Coordinator, shell_words::split(words).unwrap(), &environment)
                .unwrap(),
            parse(
                "LOTE_LOG=info\nLOTE_DISCOVER=true\nLOTE_PEER=a,b\nLOTE_NAME=new\nLOTE_DOMAIN=lab"
            )
        );
    }

    #[test]
    fn discovery_stays_off() {
        let words = shell_words::split("lote worker --no-discover").unwrap();
        let variables = as_variables(MemberRole::Worker, words, &parse("LOTE_DISCOVER=true"));
        assert_eq!(variables.unwrap(), parse("LOTE_DISCOVER=false"));
    }
}
