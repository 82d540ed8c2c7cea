//! Finds the processes that run on a service's data folder, and the options of one that was started
//! by hand.

use super::variables::Variables;
use super::{layout, system};
use crate::member_settings::{CoordinatorArguments, WorkerArguments};
use crate::neighbours;
use crate::up_process::UpProcess;
use anyhow::{Context, ensure};
use clap::Args;
use clap::parser::ValueSource;
use lote_terminal::log::Log;
use lote_types::model::MemberRole;
use rustix::process::Signal;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const WORDS_BYTES_MAX: u64 = 8 << 20;
/// Settings that are no options.
pub const GPU_CHOICES: [&str; 2] = ["CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES"];
/// The unit names the folder, and a token is needed only once.
const NOT_KEPT: [&str; 2] = ["LOTE_DATA_DIR", "LOTE_JOIN"];

fn proc_folder(id: i32) -> PathBuf {
    format!("/proc/{id}").into()
}

fn all() -> anyhow::Result<impl Iterator<Item = i32>> {
    let entries = fs::read_dir("/proc").context("reading /proc")?;
    Ok(entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()))
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| fs::metadata(path).map(|facts| (facts.dev(), facts.ino()));
    matches!((identity(one), identity(other)), (Ok(one), Ok(other)) if one == other)
}

pub fn runs_program(id: i32, program: &Path) -> bool {
    is_same_file(&proc_folder(id).join("exe"), program)
}

/// The process that has locked a data folder. Any user can imitate a member's arguments, but not
/// its lock.
pub fn lock_holder(folder: &Path) -> anyhow::Result<Option<i32>> {
    let lock = folder.join("lock");
    let holds_lock = |id: &i32| {
        let process = proc_folder(*id);
        fs::read_dir(process.join("fd")).into_iter().flatten().flatten().any(|file| {
            // The file itself is looked at last, because it may be on a file server that hangs.
            fs::read_link(file.path()).is_ok_and(|target| target.ends_with("lock"))
                && fs::read_to_string(process.join("fdinfo").join(file.file_name()))
                    .is_ok_and(|facts| facts.contains("FLOCK"))
                && is_same_file(&file.path(), &lock)
        })
    };

    Ok(all()?.find(holds_lock))
}

/// The keepers of the service's worker.
pub fn keepers() -> anyhow::Result<Vec<i32>> {
    let worker = layout::folder(MemberRole::Worker);
    let worker =
        worker.canonicalize().with_context(|| format!("resolving {}", worker.display()))?;

    let is_keeper = |id: &i32| {
        let process = proc_folder(*id);
        neighbours::keeper_folder(&process).is_some_and(|folder| folder.starts_with(&worker))
            && fs::metadata(&process).is_ok_and(|facts| facts.uid() == 0)
    };
    Ok(all()?.filter(is_keeper).collect())
}

/// Signals a process, and waits for its end.
pub fn stop(id: i32, signal: Signal) -> anyhow::Result<()> {
    let Some(process) = UpProcess::with_id(id) else { return Ok(()) };
    process.signal(signal)?;

    let has_ended = || {
        ensure!(!process.is_running(), "process {id} does not end");
        Ok(())
    };
    system::retry(|| true, has_ended)
}

/// The options of a running member, as the variables that give a service the same options.
pub fn options(id: i32, role: MemberRole) -> anyhow::Result<Variables> {
    let process = proc_folder(id);
    let words = |file: &str| -> anyhow::Result<Vec<String>> {
        let bytes = lote_client::text::read_bytes(&process.join(file), WORDS_BYTES_MAX)?;
        Ok(String::from_utf8_lossy(&bytes).split_terminator('\0').map(str::to_owned).collect())
    };
    let pair = |word: &String| {
        word.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()))
    };

    let environment: Variables = words("environ")?.iter().filter_map(pair).collect();
    ensure!(
        environment.get("SYSTEMD_EXEC_PID") != Some(&id.to_string()),
        "it belongs to another service, which `systemctl status {id}` names; disable and stop \
         that service first"
    );

    let mut options = as_variables(role, words("cmdline")?, &environment)?;
    if let Some(file) = options.get_mut("LOTE_CONFIG") {
        let path = fs::read_link(process.join("cwd"))?.join(&*file);
        let is_hidden = ["/home", "/root", "/tmp"].iter().any(|folder| path.starts_with(folder));
        ensure!(
            !is_hidden,
            "a service cannot rely on --config {}; move that file to /etc",
            path.display()
        );
        *file = path.display().to_string();
    }
    Ok(options)
}

fn as_variables(
    role: MemberRole,
    mut words: Vec<String>,
    environment: &Variables,
) -> anyhow::Result<Variables> {
    let position = words.iter().position(|word| *word == role.to_string());
    words.remove(position.with_context(|| format!("it is no `lote {role}`"))?);

    let command = Log::augment_args(clap::Command::new("lote"));
    let command = match role {
        MemberRole::Coordinator => CoordinatorArguments::augment_args(command),
        MemberRole::Worker => WorkerArguments::augment_args(command),
    };

    // A member hides its `--join`, which `--replace` requires.
    let parser = command
        .clone()
        .mut_args(|option| option.env(None).requires(clap::builder::Resettable::Reset));
    let given = parser.try_get_matches_from(words)?;

    let mut variables = environment.clone();
    variables.retain(|name, _| GPU_CHOICES.contains(&name.as_str()));

    for option in command.get_arguments() {
        let Some(name) = option.get_env().and_then(|name| name.to_str()) else { continue };
        let id = option.get_id().as_str();
        if given.value_source(id) == Some(ValueSource::CommandLine) {
            let values: Vec<_> = given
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

    variables.retain(|name, _| !NOT_KEPT.contains(&name.as_str()));
    Ok(variables)
}

#[cfg(test)]
mod tests {
    use super::super::variables::parse;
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
}
