//! Presents jobs, steps, machines, users and times as Slurm does, in tables and in JSON.

pub(super) mod accounting_table;
pub(super) mod format_columns;
pub(super) mod job_fields;
pub(super) mod job_rows;
pub(super) mod job_states;
pub(super) mod json;
pub(super) mod machine_as_node;
pub(super) mod step_rows;
pub(super) mod times;
pub(super) mod user_names;
