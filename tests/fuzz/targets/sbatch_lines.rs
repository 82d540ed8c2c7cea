//! `#SBATCH` lines: an indented comment does not hide the directives below it.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lote_jobs::submit::slurm::{directives, foreign_directive};
use lote_types::typed::duration::slurm_seconds;

fuzz_target!(|text: &str| {
    let found = directives(&format!("\n{text}"));
    assert_eq!(directives(&format!("  # remark\n{text}")), found);
    for directive in found {
        assert!(
            text.lines().nth(directive.line - 2).is_some_and(|line| line.starts_with("#SBATCH"))
        );
        slurm_seconds(&directive.value);
    }
    foreign_directive(text);
});
