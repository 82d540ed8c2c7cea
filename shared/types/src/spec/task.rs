//! The specification of a task, as the user submits it (`jobs-and-tasks.md` §5).

use super::is_default;
use super::process::{ImpliedVariables, ProcessSettings};
use super::table_row::TableRow;
use crate::model::files::result_stamp::Digest;
use crate::model::{
    Assignment, Container, EnvironmentSetting, ExtraProperties, OutputFile, OutputTo,
    PackageReference, ResourceFile, TaskId, UserIdentity,
};
use crate::parse::file_templates::FileTemplates;
use crate::parse::parallel_placeholders::fill_plain;
use serde::{Deserialize, Serialize};

/// A task's command and everything needed to run it. Coordinators store it on disk only, and load
/// it for API responses and for hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", rename_all = "camelCase")]
pub struct TaskSpec {
    pub id: TaskId,
    #[serde(default, skip_serializing_if = "is_default")]
    pub display_name: Option<String>,
    pub command_line: String,
    /// Where and how the command starts; `None` for a task from the Azure Batch API, which starts
    /// in its working directory.
    #[serde(default, skip_serializing_if = "is_default")]
    pub process: Option<Box<ProcessSettings>>,
    /// The attempt's details, which the leader adds when it sends the task to a worker. They are
    /// never stored.
    #[serde(default, skip_serializing_if = "is_default")]
    pub assignment: Option<Box<Assignment>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub container: Option<Box<Container>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub multi_instance: Option<Box<MultiInstance>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub packages: Vec<PackageReference>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub resource_files: Vec<ResourceFile>,
    /// Whether the names of stored inputs are whole paths, as in `--input`, instead of Azure's
    /// prefixes. Since cluster version 19.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_whole_inputs: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub output_files: Vec<OutputFile>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub environment: Vec<EnvironmentSetting>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub user_identity: UserIdentity,
    /// Whether the task may run under its owner's numeric id, because it needs none of the
    /// submitter's files. This applies where the task cannot run as the submitter: on another kind
    /// of worker, or in a retry for which no worker signed the caller's identity (no voucher).
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_person_optional: bool,
    /// Whether the task's process gets an access token for the job (`authenticationTokenSettings`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_token: bool,
    /// Identifies the node that the task prefers; empty for no preference.
    #[serde(default, skip_serializing_if = "is_default")]
    pub affinity_id: String,
    /// The row of `--table` from which the task was made.
    #[serde(default, skip_serializing_if = "is_default")]
    pub table_row: Option<Box<TableRow>>,
    /// Set in the first task of a sweep: the command with its placeholders.
    #[serde(default, skip_serializing_if = "is_default")]
    pub command_template: Option<String>,
    /// Set in the first task of a sweep whose inputs or results have placeholders, unless it is a
    /// stored job, which has them itself. Since cluster version 19.
    #[serde(default, skip_serializing_if = "is_default")]
    pub file_templates: Option<Box<FileTemplates>>,
    /// Identifies the entry of a stored job's list from which the task was made; read it with
    /// [`TaskSpec::stored_value`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub value: Option<Digest>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub implied_variables: ImpliedVariables,
    /// Properties stored as raw JSON. Includes the container, multi-instance, package and token
    /// settings as GET responses show them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub others: ExtraProperties,
}
stored_as_text!(TaskSpec);

impl TaskSpec {
    /// A task that runs a command and needs nothing else.
    pub fn new(id: TaskId, command_line: String) -> TaskSpec {
        TaskSpec {
            id,
            display_name: None,
            command_line,
            process: None,
            assignment: None,
            container: None,
            multi_instance: None,
            packages: Vec::new(),
            resource_files: Vec::new(),
            has_whole_inputs: false,
            output_files: Vec::new(),
            environment: Vec::new(),
            user_identity: UserIdentity::default(),
            is_person_optional: false,
            has_token: false,
            affinity_id: String::new(),
            table_row: None,
            command_template: None,
            file_templates: None,
            value: None,
            implied_variables: ImpliedVariables::default(),
            others: ExtraProperties::default(),
        }
    }

    /// Returns the user's files to which the task's output is redirected, if any.
    pub fn output_to(&self) -> Option<OutputTo> {
        match &self.process {
            Some(process) => process.output_of(self.id.as_str()),
            None => OutputTo::of(&self.others),
        }
    }

    /// Sets the job number and the first array element number in a task submitted by a Slurm
    /// command.
    pub fn set_slurm_numbers(&mut self, job: u64, first_element: u64) {
        if let Some(options) = self.process.as_mut().and_then(|process| process.slurm.as_mut()) {
            options.number = job;
            options.array.iter_mut().for_each(|array| array.first_number = first_element);
        }
    }

    /// Replaces `{}` by the task's id in the output and upload paths. Slurm's jobs have other
    /// patterns.
    pub fn fill_outputs(&mut self) {
        let fill = |path: String| fill_plain(&path, self.id.as_str());
        for file in &mut self.output_files {
            file.destination.path = fill(std::mem::take(&mut file.destination.path));
        }
        if let Some(process) = self.process.as_mut().filter(|process| process.slurm.is_none()) {
            process.output = process.output.take().map(|output| output.map(fill));
        }
    }

    /// Replaces `{}` in the patterns of the output files by the number of a task in an array.
    pub fn fill_patterns(&mut self) {
        for file in &mut self.output_files {
            file.pattern = fill_plain(&file.pattern, self.id.as_str());
        }
    }

    /// What identifies the task in the stamps of a stored job: its entry, or else its number.
    pub fn stored_value(&self) -> Digest {
        self.value.unwrap_or_else(|| Digest::of([self.id.as_str()]))
    }

    /// Whether the attempt keeps running when its worker's lease expires.
    pub fn outlives_lease(&self) -> bool {
        self.assignment.as_ref().is_some_and(|assignment| assignment.outlives_lease)
    }

    /// The suffix under which the previous run's output files are kept. `None` in a task's first
    /// run.
    pub fn earlier_output_suffix(&self) -> Option<String> {
        let restarts = self.assignment.as_ref()?.restarts;
        (restarts > 0).then(|| format!(".run{restarts}"))
    }

    /// Whether `sbatch`, `srun` or `salloc` submitted the task.
    pub fn is_of_slurm(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.slurm.is_some())
    }
}

/// How a task runs on several nodes (`task-execution.md` §13).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MultiInstance {
    /// The number of nodes, the primary included; 1 or more.
    pub instances: u16,
    /// Runs on each node before the task's own command runs on the primary.
    pub coordination_command: String,
    /// Downloaded on each node, into the task's directory.
    pub common_files: Vec<ResourceFile>,
}
