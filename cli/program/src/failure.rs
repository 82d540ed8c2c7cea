//! Reports why a command failed: in words, and with `--output json` also by a code.

use clap::ArgMatches;
use clap::error::ErrorKind;
use lote_api::command_codes::CommandCode;
use lote_client::reporting::api_error::ApiError;
use lote_client::reporting::error_report::CodedMessage;
use lote_jobs::submit::send::UnconfirmedSubmission;
use lote_shared::manual::Manual;
use lote_stages::make::MissingLine;
use lote_terminal::output::{OutputFormat, plain};
use lote_terminal::{Output, note};
use std::ffi::OsString;
use std::process::ExitCode;

/// The exit code that clap gives to a wrong command line.
const USAGE_EXIT_CODE: u8 = 2;

/// The `--output` of the command, which may belong to any level of subcommands.
pub fn output_format(matches: &ArgMatches) -> OutputFormat {
    let mut levels = std::iter::successors(Some(matches), |level| Some(level.subcommand()?.1));
    let format =
        levels.find_map(|level| level.try_get_one::<OutputFormat>("output").ok().flatten());
    format.copied().unwrap_or_default()
}

/// The `--output` of a command line that cannot be parsed.
fn guess_output_format(argv: &[OsString]) -> OutputFormat {
    let options = argv.split(|word| word == "--").next().unwrap_or_default();
    let asks_for_json = options.iter().any(|word| word == "--output=json")
        || options.windows(2).any(|pair| pair == ["--output", "json"]);
    if asks_for_json { OutputFormat::Json } else { OutputFormat::Text }
}

/// Prints the help or the error that parsing `argv` has led to, and returns the exit code.
pub fn print_usage_error(error: &clap::Error, argv: &[OsString]) -> u8 {
    if error.use_stderr()
        && argv.iter().any(|word| word.as_encoded_bytes().iter().any(u8::is_ascii_control))
    {
        Output::Stderr.print(&plain(&error.to_string()));
    } else if let Err(failure) = error.print() {
        // clap chooses the stream and the colours, so it has written the text itself.
        Output::record_failure(failure);
    }

    if let Some(hint) = explain_make_usage(error, argv) {
        note!("{hint}");
    }
    if error.use_stderr() {
        let text = error.to_string();
        let first_paragraph = text.split("\n\n").next().unwrap_or_default();
        let message = first_paragraph.trim_start_matches("error: ").to_owned();
        CodedMessage::new(CommandCode::InvalidArguments, message)
            .report_as_error(guess_output_format(argv));
    }
    u8::try_from(error.exit_code()).unwrap_or(u8::MAX)
}

/// Explains the mistakes with `lote make` that clap's message leaves obscure.
fn explain_make_usage(error: &clap::Error, argv: &[OsString]) -> Option<&'static str> {
    if !error.use_stderr() || argv.get(1)? != "make" {
        return None;
    }

    // The user may have typed `lote make -j4`.
    let hint = "this command makes a stage of a pipeline; `lote run make` runs the program `make`";
    (error.kind() == ErrorKind::UnknownArgument).then_some(hint)
}

/// Prints the error of a command, and where to look or what to do next. Returns the exit code.
pub fn print_error(error: &anyhow::Error, output: OutputFormat) -> ExitCode {
    let mut report = CodedMessage::from_error(error);
    let mut exit_code = ExitCode::FAILURE;
    if error.is::<MissingLine>() {
        report.code = CommandCode::InvalidArguments.as_str();
        exit_code = USAGE_EXIT_CODE.into();
    }
    if error.is::<UnconfirmedSubmission>() {
        report.code = CommandCode::SubmissionUnconfirmed.as_str();
    }

    note!("{}", report.message);
    if Output::Stderr.is_terminal() && Manual::installed().explains(&report.message) {
        note!("`lote docs troubleshooting` explains this");
    }
    if let Some(hint) = error.downcast_ref::<ApiError>().and_then(ApiError::next_step) {
        note!("{hint}");
    }

    report.report_as_error(output);
    exit_code
}
