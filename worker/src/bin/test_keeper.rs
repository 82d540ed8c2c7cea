//! The keeper alone, as this crate's tests start it: `lote-test-keeper --dir D`.

use std::path::Path;
use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().collect();
    if arguments.get(1).is_some_and(|word| word == lote_keeper::watchdog::COMMAND) {
        return ExitCode::from(u8::from(lote_keeper::watchdog::end_tasks().is_err()));
    }

    let [_, flag, directory] = arguments.as_slice() else {
        eprintln!("usage: lote-test-keeper --dir D");
        return ExitCode::from(2);
    };
    if flag != "--dir" {
        eprintln!("unknown option `{}`", flag.display());
        return ExitCode::from(2);
    }
    match lote_keeper::run(Path::new(directory)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("lote keeper: {error}");
            ExitCode::FAILURE
        }
    }
}
