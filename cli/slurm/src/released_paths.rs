//! Keeps the public paths and method names of the releases working. Lote itself uses none of them.
//!
//! Each module here has the former names of one module of this crate, which imports them hidden.

pub mod root {
    pub mod order {
        pub use lote_types::spec::slurm::{
            COMMANDS, ELEMENT_NUMBERS, GATHER_COMMAND as GATHER, GRACE_MS,
            OPTIONS_VARIABLE as VARIABLE, RareOptions, SlurmArray as Array,
            SlurmJobOptions as Order, file_name, mail, priority_of_nice, split_job_id as job_of,
            steps, variables,
        };
    }
}
