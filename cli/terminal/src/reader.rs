//! Handles a closed standard output.

use std::io::Write;

/// Makes the process exit successfully when the reader closes the pipe early, as `head` does.
pub fn end_when_nobody_reads() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let why = panic.payload_as_str().unwrap_or_default();
        if why.starts_with("failed printing to stdout") {
            if why.contains("Broken pipe") {
                std::process::exit(0);
            }
            let _ = writeln!(std::io::stderr(), "lote: {why}");
            std::process::exit(1);
        }

        usual(panic);
    }));
}
