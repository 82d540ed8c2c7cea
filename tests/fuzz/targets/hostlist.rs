//! Host lists: compressing the expanded names of a list gives a list with the same names.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lote_types::parse::hostlist::{expand, fold};

fuzz_target!(|text: &str| {
    if let Some(names) = expand(text) {
        assert_eq!(expand(&fold(&names)), Some(names));
    }
});
