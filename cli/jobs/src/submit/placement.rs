//! The third step of a submission: decides in which pool and folder its tasks run, and with which
//! variables.

pub mod default_pool;
pub(super) mod script_variables;
mod withheld_secrets;
pub mod workdir_and_env;
