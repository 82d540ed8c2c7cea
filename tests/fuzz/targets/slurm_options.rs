//! The options of Slurm's commands: no value makes `sbatch` or `srun` panic, and each task of a
//! step is placed on a node.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lote_slurm::fuzzing::read_options;

fuzz_target!(|text: &str| {
    read_options(&text.split(' ').map(str::to_owned).collect::<Vec<_>>());
});
