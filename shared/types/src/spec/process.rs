//! How the process of a task starts, if `lote` or `sbatch` submitted the task: its folder, script,
//! umask, limits and output files.
//!
//! A task in a container gets a shell line that does the same
//! ([`crate::stored_formats::process_settings_as_shell`]).

use super::folder_snapshot::SameFolder;
use super::slurm::{self, SlurmJobOptions};
use super::{StoredDescription, is_default};
use crate::model::{EnvironmentSetting, OutputTo};
use rustix::process::Resource;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

/// The variable that names [`ProcessSettings::folder`].
pub(crate) const FOLDER_VARIABLE: &str = "LOTE_SUBMIT_DIR";
/// The file in the task's working directory that holds the script.
pub const SCRIPT_FILE: &str = "lote-script";
/// The file in the task's working directory that holds the standard input.
pub const INPUT_FILE: &str = "lote-stdin";
/// The file in the task's working directory that holds the hashes of all other files.
pub const SUMS_FILE: &str = "lote-sums";
/// The archive of the files from `--folder`. A separately sent file overrides the archived file of
/// the same name.
pub const TREE_FILE: &str = ".lote-tree";

/// Maximum length of a path in bytes, as on Linux.
const PATH_MAX: usize = 4_095;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProcessSettings {
    /// The absolute path at which the command runs; `None`: the task's working directory.
    #[serde(skip_serializing_if = "is_default")]
    pub folder: Option<String>,
    /// Lets the worker check that `folder` is the submitter's folder. The leader omits it for hosts
    /// that were checked at submission.
    #[serde(skip_serializing_if = "is_default")]
    pub same_folder: Option<SameFolder>,
    #[serde(skip_serializing_if = "is_default")]
    pub start: ProgramKind,
    /// The content of [`ProgramKind::file`]; `None` if that file is one of the task's resource
    /// files.
    #[serde(skip_serializing_if = "is_default")]
    pub text: Option<String>,
    /// The script whose `#SBATCH` lines the submission has followed. Since cluster version 20.
    #[serde(skip_serializing_if = "is_default")]
    pub batch_script: Option<Box<BatchScript>>,
    /// Set for a stage of `lote make` in `folder`. The tasks are observed, and the names of their
    /// journals begin with this word. Since cluster version 20.
    #[serde(skip_serializing_if = "is_default")]
    pub journal: Option<Box<str>>,
    /// The hashes with which a task that runs as its submitter checks that its resource files have
    /// not changed since they were sent.
    #[serde(skip_serializing_if = "is_default")]
    pub sums: Option<FileSums>,
    /// Whether the task's resource files include [`TREE_FILE`], which the worker unpacks.
    #[serde(skip_serializing_if = "is_default")]
    pub has_tree: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub umask: Option<u32>,
    /// Soft resource limits in the kernel's units; a value of `None` is unlimited. The machine's
    /// hard limits cap them.
    #[serde(skip_serializing_if = "is_default")]
    pub limits: BTreeMap<ProcessLimit, Option<u64>>,
    /// The user's files to which the output is redirected. With [`ProcessSettings::slurm`] the
    /// paths have Slurm's patterns, and may be relative.
    #[serde(skip_serializing_if = "is_default")]
    pub output: Option<OutputTo>,
    /// The patterns of `--collect`. Background processes get time to finish these files.
    #[serde(skip_serializing_if = "is_default")]
    pub collected: Vec<String>,
    /// Exported shell functions. They are apart from the other variables because `sh` drops
    /// variables with such names.
    #[serde(skip_serializing_if = "is_default")]
    pub functions: Vec<EnvironmentSetting>,
    /// Whether to unset `TMPDIR` if the machine lacks that folder, which may exist only in the
    /// submitter's login session.
    #[serde(skip_serializing_if = "is_default")]
    pub checks_tmpdir: bool,
    /// Only in a submission; see
    /// [`TaskSpec::implied_variables`](super::TaskSpec::implied_variables).
    #[serde(skip_serializing_if = "is_default")]
    pub implied_variables: ImpliedVariables,
    /// Only in a submission; see [`InheritedVariables`]. A variable that the submission also has
    /// among its ordinary ones stays an ordinary one below cluster version 20, which drops these.
    #[serde(skip_serializing_if = "is_default")]
    pub inherited_variables: Vec<EnvironmentSetting>,
    /// Only in a submission; see [`JobSpec::description`](super::JobSpec::description). It travels
    /// here because a coordinator of version 19 ignores unknown members only in these settings.
    #[serde(skip_serializing_if = "is_default")]
    pub description: Option<StoredDescription>,
    /// Whether to send the task's warning signal before a requeue too, so that a preemptible task
    /// can save its work.
    #[serde(skip_serializing_if = "is_default")]
    pub warns_of_requeue: bool,
    /// The Slurm options of a script from `sbatch`, `srun` or `salloc`. The script then starts with
    /// Slurm's environment variables.
    #[serde(skip_serializing_if = "is_default")]
    pub slurm: Option<Box<SlurmJobOptions>>,
    /// Set for a notification task: the array whose result the task's worker reports by mail.
    #[serde(skip_serializing_if = "is_default")]
    pub mails_about: Option<Box<SlurmJobOptions>>,
}

/// The kind of program that the task's command line starts. For a script, the first word is only
/// its name, and the other words are its arguments.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ProgramKind {
    #[default]
    Command,
    /// The command, with [`INPUT_FILE`] as its standard input.
    CommandWithInput,
    /// [`SCRIPT_FILE`], which has a `#!` line.
    Script,
    /// [`SCRIPT_FILE`], run by `bash`, or by `sh` on a machine without `bash`.
    ShellScript,
}

impl ProgramKind {
    /// Returns the script or input file that must exist in the task's working directory, if any.
    pub fn file(self) -> Option<&'static str> {
        match self {
            ProgramKind::Command => None,
            ProgramKind::CommandWithInput => Some(INPUT_FILE),
            ProgramKind::Script | ProgramKind::ShellScript => Some(SCRIPT_FILE),
        }
    }

    pub fn is_script(self) -> bool {
        self.file() == Some(SCRIPT_FILE)
    }
}

/// A script in the user's files, as it was at the submission. If the file differs when a task
/// starts, the task runs a copy of this version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BatchScript {
    /// The word of the command that names the script.
    pub path: String,
    /// `None` if the copy is one of the task's resource files.
    #[serde(default, skip_serializing_if = "is_default")]
    pub text: Option<String>,
}

impl BatchScript {
    /// The name of the copy in the task's working directory. Some interpreters need the extension.
    pub fn copy_name(&self) -> String {
        match Path::new(&self.path).extension() {
            Some(extension) => format!("{SCRIPT_FILE}.{}", extension.to_string_lossy()),
            None => SCRIPT_FILE.to_owned(),
        }
    }
}

/// Identifies the content of [`SUMS_FILE`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSums {
    /// The SHA-256 hash of [`SUMS_FILE`], in hexadecimal digits.
    pub hash: String,
    /// The number of files that [`SUMS_FILE`] lists.
    pub count: u32,
}

/// A resource limit of a process (`ulimit`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProcessLimit {
    As,
    Core,
    Cpu,
    Data,
    Fsize,
    Memlock,
    Nofile,
    Nproc,
    Rss,
    Stack,
}

impl ProcessLimit {
    /// Each limit with its name in `sbatch --propagate`.
    pub const ALL: [(ProcessLimit, &str); 10] = [
        (ProcessLimit::As, "AS"),
        (ProcessLimit::Core, "CORE"),
        (ProcessLimit::Cpu, "CPU"),
        (ProcessLimit::Data, "DATA"),
        (ProcessLimit::Fsize, "FSIZE"),
        (ProcessLimit::Memlock, "MEMLOCK"),
        (ProcessLimit::Nofile, "NOFILE"),
        (ProcessLimit::Nproc, "NPROC"),
        (ProcessLimit::Rss, "RSS"),
        (ProcessLimit::Stack, "STACK"),
    ];
}

/// The variables of a task in a scratch folder that have the submitter's values only because they
/// were copied by default. The worker corrects those that do not fit the task's node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImpliedVariables {
    pub home: bool,
    pub user: bool,
    pub logname: bool,
    pub path: bool,
}

/// The variables and functions that a job in its submitter's folder has from that user's shell by
/// default. Only its tasks get them: no interface shows them, so sharing the job cannot either.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct InheritedVariables {
    /// The Unix user for whom a worker has vouched at the submission.
    #[serde(default, skip_serializing_if = "is_default")]
    pub user: Option<u32>,
    pub variables: Vec<EnvironmentSetting>,
}

impl ProcessSettings {
    /// Whether the task runs in a folder of the user, or writes its output to the user's files.
    pub fn has_user_paths(&self) -> bool {
        self.folder.is_some() || self.output.is_some()
    }

    /// Maximum length of [`ProcessSettings::text`] in bytes. It has to fit into one variable for
    /// a task in a container.
    pub const TEXT_MAX: usize = 100_000;

    /// The output files of the task `id`, as absolute paths in which only `%N`, the host, is left
    /// to replace.
    pub fn output_of(&self, id: &str) -> Option<OutputTo> {
        let output = self.output.clone()?;
        let Some(options) = &self.slurm else { return Some(output) };

        let index = options.index(id);
        let folder = Path::new(self.folder.as_deref().unwrap_or("/"));
        let file_name =
            |pattern: String| slurm::file_name(&pattern, options, options.number, index);
        Some(output.map(|pattern| folder.join(file_name(pattern)).display().to_string()))
    }

    /// Returns the environment variables that pass these settings to the command.
    pub fn variables(&self) -> impl Iterator<Item = EnvironmentSetting> {
        let options = self.slurm.as_ref().and_then(|options| serde_json::to_string(options).ok());
        let variables =
            [(FOLDER_VARIABLE, self.folder.clone()), (slurm::OPTIONS_VARIABLE, options)];
        variables.into_iter().filter_map(|(name, value)| {
            Some(EnvironmentSetting { name: name.into(), value: value? })
        })
    }

    /// Refuses settings that no worker could apply, and gives the reason.
    pub fn check(&self) -> Result<(), String> {
        let ensure =
            |holds: bool, reason: &str| if holds { Ok(()) } else { Err(reason.to_owned()) };

        let is_path =
            |path: &str| !path.is_empty() && path.len() <= PATH_MAX && !path.contains('\0');
        ensure(
            self.folder.as_deref().is_none_or(|folder| is_path(folder) && folder.starts_with('/')),
            "the working folder must be an absolute path of at most 4095 bytes",
        )?;

        let is_file = |path: &str| is_path(path) && path.starts_with('/') && !path.ends_with('/');
        ensure(
            self.output_of("0").is_none_or(|output| output.paths().all(is_file)),
            "the output path must name a file, and must be at most 4095 bytes long",
        )?;

        let is_text = |text: &str| text.len() <= ProcessSettings::TEXT_MAX && !text.contains('\0');
        ensure(
            self.text.as_deref().is_none_or(|text| is_text(text) && self.start.file().is_some()),
            "the script or the standard input must be at most 100000 bytes long, and must not \
             contain NUL characters",
        )?;

        let is_script = |script: &BatchScript| {
            is_path(&script.path) && script.text.as_deref().is_none_or(is_text)
        };
        ensure(
            self.batch_script.as_deref().is_none_or(is_script),
            "a batch script needs a path, and its text must be at most 100000 bytes long",
        )?;

        let is_word = |word: &str| word.bytes().all(|byte| byte.is_ascii_alphanumeric());
        ensure(
            self.journal.as_deref().is_none_or(|word| is_word(word) && self.folder.is_some()),
            "a journal needs a working folder, and its name must consist of letters and digits",
        )?;

        let is_hash =
            |hash: &str| hash.len() == 64 && hash.bytes().all(|digit| digit.is_ascii_hexdigit());
        ensure(
            self.sums.as_ref().is_none_or(|sums| is_hash(&sums.hash)),
            "the checksum of the job's files is not a valid SHA-256 hash",
        )?;

        let mut mails = self
            .slurm
            .iter()
            .chain(&self.mails_about)
            .filter_map(|options| options.rare().mail.as_ref());
        mails.try_for_each(slurm::mail::Mail::check)?;

        ensure(self.umask.is_none_or(|umask| umask <= 0o777), "the umask must be at most 0777")?;

        let is_function = |EnvironmentSetting { name, value }: &EnvironmentSetting| {
            name.starts_with(FUNCTION_PREFIX)
                && !name.contains(['=', '\0'])
                && !value.contains('\0')
        };
        ensure(
            self.functions.iter().all(is_function),
            "an exported shell function must be in bash's format",
        )?;

        ensure(
            self.slurm.is_none() || self.start == ProgramKind::Script,
            "a job submitted with Slurm's commands needs a script",
        )
    }
}

/// The name prefix of the variables in which bash exports functions.
pub const FUNCTION_PREFIX: &str = "BASH_FUNC_";

impl ProcessLimit {
    /// The kernel's resource for this limit.
    pub fn resource(self) -> Resource {
        match self {
            ProcessLimit::As => Resource::As,
            ProcessLimit::Core => Resource::Core,
            ProcessLimit::Cpu => Resource::Cpu,
            ProcessLimit::Data => Resource::Data,
            ProcessLimit::Fsize => Resource::Fsize,
            ProcessLimit::Memlock => Resource::Memlock,
            ProcessLimit::Nofile => Resource::Nofile,
            ProcessLimit::Nproc => Resource::Nproc,
            ProcessLimit::Rss => Resource::Rss,
            ProcessLimit::Stack => Resource::Stack,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writing_to(stdout: &str) -> ProcessSettings {
        let output = OutputTo { stdout: Some(stdout.to_owned()), ..OutputTo::default() };
        ProcessSettings {
            folder: Some("/a%j".to_owned()),
            output: Some(output),
            ..ProcessSettings::default()
        }
    }

    #[test]
    fn slurms_patterns_are_filled_for_each_task() {
        let options = SlurmJobOptions {
            number: 12,
            array: Some(Box::default()),
            ..SlurmJobOptions::default()
        };
        let stdout = |pattern: &str| {
            let process =
                ProcessSettings { slurm: Some(Box::new(options.clone())), ..writing_to(pattern) };
            process.output_of("7").unwrap().stdout.unwrap()
        };
        assert_eq!(stdout("logs/%A_%3a.%N"), "/a%j/logs/12_007.%N");
        assert_eq!(stdout("/dev/null"), "/dev/null");
        assert_eq!(writing_to("/x/%j").output_of("7").unwrap().stdout.unwrap(), "/x/%j");
    }

    #[test]
    fn what_no_worker_could_do_is_refused() {
        let plain = ProcessSettings::default;
        assert_eq!(writing_to("/x").check(), Ok(()));
        for (wrong, reason) in [
            (writing_to("x"), "the output"),
            (writing_to("/x/"), "the output"),
            (ProcessSettings { folder: Some("x".to_owned()), ..plain() }, "the working folder"),
            (ProcessSettings { text: Some("x".to_owned()), ..plain() }, "the script"),
            (ProcessSettings { umask: Some(0o1000), ..plain() }, "the umask"),
            (
                ProcessSettings {
                    sums: Some(FileSums { hash: "$(x)".to_owned(), count: 1 }),
                    ..plain()
                },
                "hash",
            ),
            (ProcessSettings { slurm: Some(Box::default()), ..plain() }, "needs a script"),
        ] {
            assert!(wrong.check().unwrap_err().contains(reason), "{wrong:?}");
        }
    }
}
