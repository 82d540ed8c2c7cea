//! `#SBATCH` lines: an indented comment does not hide the directives below it.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lote_jobs::submit::sbatch::{directives, of_others, seconds};

fuzz_target!(|text: &str| {
    let found = directives(&format!("\n{text}"));
    assert_eq!(directives(&format!("  # remark\n{text}")), found);
    for directive in found {
        assert!(text.lines().nth(directive.line - 2).is_some_and(|line| line.starts_with("#SBATCH")));
        seconds(&directive.value);
    }
    of_others(text);
});
