//! The one description of a process, from the attempt that wants it to the thread that starts it.
//!
//! To add a setting, add a field that is not serialised while it has its default, and raise
//! [`LEVEL`]. A worker sets the field only for a keeper of that level. A keeper does not accept a
//! field that it does not know, so it never starts a process in another way than asked.

use super::isolation::mounts::NamespacePlan;
use super::isolation::system::SystemEntry;
use super::launch::users::UnixCredentials;
use lote_types::model::{CutOffBounds, OutputTo, TerminalSize};
use lote_types::spec::process::ProcessLimit;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::path::PathBuf;

/// The version of this keeper, which says what it supports of [`ProcessSpec`]. A worker replaces
/// only a keeper of a lower level, so a release that fixes the keeper has to raise it too.
pub(crate) const LEVEL: u32 = 10;

/// The path for output that is discarded.
pub(crate) const DEV_NULL: &str = "/dev/null";

/// A process to start, and the rules by which the keeper watches and ends it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ProcessSpec {
    /// Names the attempt in requests and events.
    pub key: String,
    /// Opaque data of the worker, which the keeper returns in its listing.
    #[serde(skip)]
    pub context: Vec<u8>,

    /// Program and arguments. A program without `/` is looked up in `PATH` of `environment`; one
    /// with `/` is relative to `directory`.
    #[serde(skip)]
    pub arguments: Vec<String>,
    /// The real program, if the command is a wrapper shell. The keeper checks that it exists, to
    /// give a clearer error than the shell would.
    pub wrapped_program: Option<String>,
    /// The whole environment as names and values; the keeper adds its marker variable,
    /// `LOTE_ATTEMPT`.
    #[serde(skip)]
    pub environment: Vec<(String, String)>,
    pub directory: String,
    /// The path of the stdout file, which is replaced before the process starts. The process
    /// gets a pipe, which the keeper copies to the file.
    pub stdout: String,
    pub stderr: String,
    /// The free space that the disk of these files should keep. The attempt fails if one of them
    /// takes more than half of the room above it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reserved_disk_bytes: Option<NonZeroU64>,
    /// The size of the terminal that replaces the standard streams, if the process has one.
    pub terminal: Option<TerminalSize>,
    /// If set, the new process also looks up its program itself, and the keeper does not wait for
    /// its `exec`.
    pub setup: Option<Box<UserSetup>>,

    /// `None`: the keeper's own user.
    pub credentials: Option<UnixCredentials>,
    /// The groups in addition to those of `credentials`.
    pub supplementary_groups: Vec<u32>,
    /// Whether set-user-ID programs grant no privileges. Applies only with `credentials`.
    pub no_new_privs: bool,

    /// The processor cores that the attempt runs on; empty = all.
    pub cores: Vec<u32>,
    /// Whether `cores` are the unreserved cores, which change while the attempt runs.
    pub shares_cores: bool,
    /// The memory limit, above which the attempt is ended.
    pub memory_mib: Option<u64>,
    /// How long the other processes get to report the failure after the largest one is killed for
    /// exceeding the memory limit. 0: all are killed at once.
    pub memory_grace_ms: u64,
    /// The file that tells the surviving processes of a memory kill, as an
    /// [`OverMemory`](lote_types::spec::slurm::steps::OverMemory).
    pub memory_mark: Option<PathBuf>,
    /// The major and minor numbers of the character devices that the attempt may not open.
    pub denied_devices: Vec<(u32, u32)>,
    /// If set, the attempt gets its own `/tmp` and `/dev/shm`, and the listed paths stay visible.
    pub private_tmp: Option<Vec<PathBuf>>,
    /// The mounts of an attempt that runs in a snapshot of its folder.
    pub snapshot_mounts: Option<Box<NamespacePlan>>,
    /// The node's operating system, if the process runs there. It needs a `setup`, whose paths are
    /// those inside. `credentials` then name the same user as the machine sees it, and
    /// `supplementary_groups` and `no_new_privs` do not apply.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub system: Option<SystemEntry>,
    /// The command for extra processes (guests) in the attempt; `None` if they are not allowed.
    pub guest_command: Option<Vec<String>>,

    /// Whether background processes (a start task's services) keep running after the main process
    /// exits, until an `End` request.
    pub leave_children: bool,
    /// Whether they may finish their output after an exit with 0; see [`crate::leftovers`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub waits_for_leftovers: bool,
    /// The patterns of the task's results. A process that holds one of them open is waited for.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub result_patterns: Vec<String>,
    /// If set, the attempt survives an expired lease until this time (its time limit, on the boot
    /// clock). After that it survives only while a worker is connected.
    pub spared_until_ms: Option<u64>,
    /// Limits that survival, whether or not a worker is connected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cut_off_bounds: Option<CutOffBounds>,
    /// The time between SIGTERM and SIGKILL when the machine shuts down.
    pub shutdown_grace_ms: Option<u64>,
    /// A command that the keeper runs as its own user after killing the attempt, for example to
    /// remove a container from a daemon. The attempt ends when this command does. Empty: no
    /// command.
    pub clean_up_command: Vec<String>,
    pub clean_up_environment: Vec<(String, String)>,
}

impl ProcessSpec {
    pub(crate) fn clean_up_process(&self) -> Option<ProcessSpec> {
        if self.clean_up_command.is_empty() {
            return None;
        }

        Some(ProcessSpec {
            key: self.key.clone(),
            arguments: self.clean_up_command.clone(),
            environment: self.clean_up_environment.clone(),
            // The attempt's directory may have been deleted by then.
            directory: "/".to_owned(),
            stdout: DEV_NULL.to_owned(),
            stderr: DEV_NULL.to_owned(),
            ..ProcessSpec::default()
        })
    }

    /// A guest has the user and the limits of the main process, but not its streams and setup.
    pub(crate) fn guest_process(&self) -> Option<ProcessSpec> {
        Some(ProcessSpec {
            arguments: self.guest_command.clone()?,
            wrapped_program: None,
            stdout: DEV_NULL.to_owned(),
            stderr: DEV_NULL.to_owned(),
            terminal: None,
            setup: None,
            ..self.clone()
        })
    }
}

/// The steps that the new process runs as its user before `exec`. The steps run in the order of the
/// fields. If a step fails, the process writes the reason to its standard error and exits with 126,
/// or with 127 if the program does not exist.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct UserSetup {
    /// Names the user and the machine in messages, e.g. `ann on node7`.
    #[serde(rename = "who")]
    pub user_and_host: String,
    /// The path and the content of an executable file to write.
    pub file: Option<(String, String)>,
    pub umask: Option<u32>,
    /// The folder to enter. The program is looked up from there.
    pub folder: Option<String>,
    /// The number of the inode that the folder must have.
    pub folder_inode: Option<u64>,
    /// The path of the standard input.
    pub input: Option<String>,
    /// The output files; missing folders are created.
    pub output: Option<OutputTo>,
    /// If set, an existing output file is renamed with this suffix instead of being truncated.
    pub earlier_output_suffix: Option<String>,
    /// The path of a file to which a process that fails writes the letter of its
    /// [`SetupStep`](super::launch::user_setup::SetupStep).
    #[serde(rename = "mark")]
    pub failure_mark: Option<String>,
    /// Whether to unset `TMPDIR` unless it names a folder.
    pub checks_tmpdir: bool,
    /// The fallback for a `TMPDIR` that names no folder; without a fallback the variable is unset.
    pub other_tmpdir: Option<String>,
    /// The name of a variable to set to the id of the process.
    pub id_variable: Option<String>,
    /// Soft limits; the hard limits cap them.
    pub limits: BTreeMap<ProcessLimit, Option<u64>>,
    /// Whether to run `/bin/sh` in place of a program that does not exist.
    #[serde(rename = "or_sh")]
    pub falls_back_to_sh: bool,
}

/// The form of a [`ProcessSpec`] in a request: JSON text, so that it can gain fields. The three
/// long fields travel beside the text, which saves escaping them for every task.
pub(crate) mod encoding {
    use super::ProcessSpec;
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

    pub fn serialize<S: Serializer>(spec: &ProcessSpec, serializer: S) -> Result<S::Ok, S::Error> {
        let text = serde_json::to_string(spec).map_err(ser::Error::custom)?;
        (text, &spec.context, &spec.arguments, &spec.environment).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Box<ProcessSpec>, D::Error> {
        let (text, context, arguments, environment) =
            <(String, _, _, _)>::deserialize(deserializer)?;
        let spec: ProcessSpec = serde_json::from_str(&text).map_err(de::Error::custom)?;
        Ok(Box::new(ProcessSpec { context, arguments, environment, ..spec }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_of_a_later_build_is_refused_by_its_name() {
        let read = serde_json::from_str::<ProcessSpec>;
        assert!(read("{}").is_ok());
        for text in [r#"{"later": 1}"#, r#"{"setup": {"later": 1}}"#] {
            assert!(read(text).unwrap_err().to_string().contains("`later`"));
        }
    }
}
