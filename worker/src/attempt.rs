//! One attempt of a task on this host: prepare → fetch → launch → wait → collect → upload → report
//! (`task-execution.md` §2).
//!
//! The attempt itself:
//!
//! * [`state_machine`]: decides the next step and the outcome; pure.
//! * [`actor`]: carries out those steps, and feeds their results back.
//! * [`assigned_attempt`]: the attempt as the leader has assigned it.
//! * [`keeper_keys`], [`stored_formats`]: the attempt's name and data at the keeper.
//!
//! Its files:
//!
//! * [`directories`], [`mounts`], [`packages`]: the directories, shares and application packages.
//! * [`fetch`], [`unpack`], [`sent_files`]: download the input files, unpack them and check hashes.
//! * [`batch_script`]: provides the submitted version of a script that has changed since.
//! * [`read_lists`]: stores the lists of what the tasks of stored jobs have read.
//! * [`stamped_inputs`]: checks that the inputs of a stored job have not changed since its launch.
//! * [`redirect_output`]: redirects the output to files of the task's user.
//! * [`upload`]: uploads the output files that match a pattern.
//! * [`stall`]: when a transfer without progress is given up; pure.
//! * [`transfer_timer`]: how long the attempt spends on its inputs and results; pure.
//!
//! Its process:
//!
//! * [`environment`], [`process_setup`]: the variables and the setup of the process; pure.
//! * [`container`], [`registry_auth`]: the command and the logins of a task in a container.
//! * [`coordination_command`]: the coordination command of a task that runs on several nodes.
//! * [`slurm_commands`], [`site_variables`], [`slurm_notices`]: for a Slurm job, `srun` and the
//!   other commands, the variables of a remote's site, and the notifications at its end.
//! * [`idle_gpus`]: decides whether the attempt leaves its GPUs idle; pure.
//! * [`diagnose`], [`failure_line`]: examine a failed attempt, and find the error in its output.
//! * [`disk_fault`]: decides whether a failure is the disk's fault; pure.

pub mod actor;
pub mod assigned_attempt;
mod batch_script;
pub mod container;
mod coordination_command;
mod diagnose;
pub mod directories;
pub mod disk_fault;
pub mod environment;
mod failure_line;
pub mod fetch;
pub mod idle_gpus;
mod keeper_keys;
pub(crate) mod mounts;
pub mod packages;
mod process_setup;
pub(crate) mod read_lists;
pub(crate) mod redirect_output;
mod registry_auth;
mod sent_files;
mod site_variables;
mod slurm_commands;
mod slurm_notices;
pub mod stall;
mod stamped_inputs;
pub mod state_machine;
mod stored_formats;
mod transfer_timer;
mod unpack;
pub mod upload;
