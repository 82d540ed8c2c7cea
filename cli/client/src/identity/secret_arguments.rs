//! Keeps secrets out of the process list.

use anyhow::Context;
use lote_api::access::credentials::join_token::JoinToken;
use lote_terminal::Output;
use rustix::io::{FdFlags, fcntl_setfd};
use std::convert::Infallible;
use std::ffi::OsString;
use std::fs;
use std::io::{BufRead, IsTerminal, PipeReader, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Re-executes this program with an option's value moved into the environment, because all users
/// and tasks can read a process's arguments. The last `command_length` arguments are the task's
/// command, which may have an option of the same name.
pub fn hide_argument(option: &str, variable: &str, command_length: usize) -> anyhow::Result<()> {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let (own_arguments, command) =
        arguments.split_at(arguments.len().saturating_sub(command_length));
    let Some((value, remaining)) = take_argument(own_arguments, option) else { return Ok(()) };

    let program = std::env::current_exe().context("could not locate the `lote` executable")?;
    let error = Command::new(program)
        .args(remaining.iter().skip(1))
        .args(command)
        .env(variable, value)
        .exec();
    Err(error).with_context(|| {
        format!("could not restart `lote` to hide the value of {option} from the process list")
    })
}

/// Prefix of the pipe descriptor that replaces a token.
const PIPE_PREFIX: &str = "pipe:";
/// Stands for a token that arrives on standard input.
const STANDARD_INPUT: &str = "-";
const TOKEN_BYTES_MAX: u64 = 16 * 1024;

/// Returns the join token that a member was started with. Tasks of the same user can read a
/// process's original arguments and environment, so the process re-executes itself without the
/// token and receives it through a pipe.
pub fn take_token(argument: Option<String>) -> anyhow::Result<Option<String>> {
    let Some(argument) = argument else { return Ok(None) };
    if argument == STANDARD_INPUT {
        return read_token_line().map(Some);
    }
    if let Some(pipe) = argument.strip_prefix(PIPE_PREFIX) {
        let descriptor: u32 = pipe.parse().context(
            "internal error: the file descriptor that carries the --join token is invalid",
        )?;
        let token = fs::read_to_string(format!("/proc/self/fd/{descriptor}"))
            .context("could not read the token")?;
        return Ok(Some(token));
    }

    let Err(error) = restart(Some(&argument));
    Err(error)
}

/// Re-executes this program with the same options, and hands it the join token through a pipe.
pub fn restart(token: Option<&str>) -> anyhow::Result<Infallible> {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let remaining =
        take_argument(&arguments, "--join").map_or(arguments, |(_, remaining)| remaining);

    // The path of a program that an upgrade has replaced does not exist.
    let program = std::env::current_exe().context("could not locate the `lote` executable")?;
    let program = if program.exists() { program } else { "/proc/self/exe".into() };
    let mut command = Command::new(program);
    command.args(remaining.iter().skip(1));

    let pipe = token.map(pipe_with_token).transpose()?;
    if let Some(pipe) = &pipe {
        command.env("LOTE_JOIN", format!("{PIPE_PREFIX}{}", pipe.as_raw_fd()));
    }
    Err(command.exec()).context("could not restart `lote`")
}

/// A pipe that holds the token, and stays open in the next program.
fn pipe_with_token(token: &str) -> anyhow::Result<PipeReader> {
    // Validate first, because an oversized token would fill the pipe and block.
    JoinToken::parse(token)?;

    let (reader, mut writer) =
        std::io::pipe().context("could not pass the token to the restarted process")?;
    writer
        .write_all(token.as_bytes())
        .context("could not pass the token to the restarted process")?;
    fcntl_setfd(&reader, FdFlags::empty())
        .context("could not pass the token to the restarted process")?;
    Ok(reader)
}

fn read_token_line() -> anyhow::Result<String> {
    let input = std::io::stdin().lock();
    if input.is_terminal() {
        Output::Stderr.print("Paste the join token: ");
    }

    let mut line = String::new();
    input.take(TOKEN_BYTES_MAX).read_line(&mut line).context("could not read the token")?;
    anyhow::ensure!(!line.trim().is_empty(), "--join -: no token was found on standard input");
    Ok(line.trim().to_owned())
}

/// Splits an option's value from the other arguments. Words after `--` belong to the task's
/// command.
fn take_argument(arguments: &[OsString], option: &str) -> Option<(OsString, Vec<OsString>)> {
    let mut found = None;
    let mut remaining = Vec::new();
    let mut iterator = arguments.iter();
    while let Some(argument) = iterator.next() {
        let inline_value = || argument.to_str()?.strip_prefix(option)?.strip_prefix('=');
        if argument == "--" {
            remaining.push(argument.clone());
            remaining.extend(iterator.by_ref().cloned());
        } else if argument == option {
            found = iterator.next().cloned();
        } else if let Some(value) = inline_value() {
            found = Some(value.into());
        } else {
            remaining.push(argument.clone());
        }
    }

    Some((found?, remaining))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_taken_out_of_the_arguments() {
        let taken = |text: &str| {
            let arguments: Vec<OsString> = text.split(' ').map(OsString::from).collect();
            let (value, remaining) = take_argument(&arguments, "--join")?;
            Some((value, remaining.join(&OsString::from(" "))))
        };
        let expected = Some(("t".into(), "lote worker --join-bind x --name y".into()));
        assert_eq!(taken("lote worker --join t --join-bind x --name y"), expected);
        assert_eq!(taken("lote worker --join-bind x --join=t --name y"), expected);
        for nothing in ["lote worker --name y", "lote worker --join", "lote run -- x --join t"] {
            assert_eq!(taken(nothing), None, "{nothing}");
        }
    }
}
