//! Handles a closed standard output.

use std::io::Write;

/// Makes the process exit successfully when the reader closes the pipe early, as `head` does.
pub fn exit_on_broken_pipe() {
    let previous_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let message = panic.payload_as_str().unwrap_or_default();
        if message.starts_with("failed printing to stdout") {
            if message.contains("Broken pipe") {
                std::process::exit(0);
            }
            let _ = writeln!(std::io::stderr(), "lote: {message}");
            std::process::exit(1);
        }

        previous_hook(panic);
    }));
}
