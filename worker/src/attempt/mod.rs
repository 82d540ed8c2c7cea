//! One attempt of a task on this host: prepare → fetch → launch → wait → collect → upload → report
//! (`task-execution.md` §2).
//!
//! * [`machine`]: what comes next and what the outcome is; pure.
//! * [`environment`], `words`, [`pattern`]: what the process sees and is told, which files an output pattern means; pure but for
//!   looking.
//! * [`container`]: the command of a task that runs in one.
//! * [`transfer`]: the trait through which files come and go; [`http`] does it for any URL, [`own`] for the
//!   cluster's own storage.
//! * `kept`: what the keeper holds for us; `traces`: what a failed attempt leaves; `reason`: the line of it that says why.
//! * [`fetch`], [`upload`], [`directories`]: the steps that touch disk and network.

pub mod actor;
pub mod container;
mod coordination;
pub mod directories;
pub mod environment;
pub mod fetch;
pub mod http;
mod kept;
mod laying;
mod login;
pub mod machine;
pub(crate) mod mounts;
mod notices;
pub(crate) mod output;
pub mod own;
pub mod packages;
pub mod pattern;
mod process;
mod reason;
mod traces;
pub mod transfer;
mod unpack;
pub mod upload;
mod words;
