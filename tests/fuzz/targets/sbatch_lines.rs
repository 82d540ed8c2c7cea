//! `#SBATCH` lines: an indented comment does not hide the directives below it.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lote_jobs::submit::options::slurm::{find_foreign_directive, parse_directives};
use lote_types::parse::duration::slurm_seconds;

fuzz_target!(|text: &str| {
    let found = parse_directives(&format!("\n{text}"));
    assert_eq!(parse_directives(&format!("  # remark\n{text}")), found);
    for directive in found {
        assert!(
            text.lines().nth(directive.line - 2).is_some_and(|line| line.starts_with("#SBATCH"))
        );
        slurm_seconds(&directive.value);
    }
    find_foreign_directive(text);
});
