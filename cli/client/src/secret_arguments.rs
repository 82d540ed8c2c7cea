//! Keeps secrets out of the process list.

use anyhow::Context;
use lote_api::credentials::join_token::Token;
use rustix::io::{FdFlags, fcntl_setfd};
use std::ffi::OsString;
use std::fs;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Re-executes this program with an option's value moved into the environment, because all users
/// and tasks can read a process's arguments. The last `command_words` arguments are the task's
/// command, which may have an option of the same name.
pub fn hide_argument(option: &str, variable: &str, command_words: usize) -> anyhow::Result<()> {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let (own, command) = arguments.split_at(arguments.len().saturating_sub(command_words));
    let Some((value, others)) = take_argument(own, option) else { return Ok(()) };

    let program = std::env::current_exe().context("looking for this program")?;
    let error =
        Command::new(program).args(others.iter().skip(1)).args(command).env(variable, value).exec();
    Err(error).with_context(|| format!("starting anew without {option} among the arguments"))
}

/// Prefix of the pipe descriptor that replaces a token.
const PIPE: &str = "pipe:";

/// Returns the join token that a member was started with. Tasks of the same user can read a
/// process's original arguments and environment, so the process re-executes itself without the
/// token and receives it through a pipe.
pub fn take_token(given: Option<String>) -> anyhow::Result<Option<String>> {
    let Some(given) = given else { return Ok(None) };
    if let Some(pipe) = given.strip_prefix(PIPE) {
        let number: u32 = pipe.parse().context("--join names no pipe")?;
        let token =
            fs::read_to_string(format!("/proc/self/fd/{number}")).context("reading the token")?;
        return Ok(Some(token));
    }

    // Validate first, because an oversized token would fill the pipe and block.
    Token::parse(&given)?;
    let (reader, mut writer) = std::io::pipe().context("handing the token over")?;
    writer.write_all(given.as_bytes()).context("handing the token over")?;
    fcntl_setfd(&reader, FdFlags::empty()).context("handing the token over")?;

    let arguments: Vec<OsString> = std::env::args_os().collect();
    let others = take_argument(&arguments, "--join").map_or(arguments, |(_, others)| others);
    let program = std::env::current_exe().context("looking for this program")?;
    let pipe = format!("{PIPE}{}", reader.as_raw_fd());
    let error = Command::new(program).args(others.iter().skip(1)).env("LOTE_JOIN", pipe).exec();
    Err(error).context("starting anew without the token")
}

/// Splits an option's value from the other arguments. Words after `--` belong to the task's
/// command.
fn take_argument(arguments: &[OsString], option: &str) -> Option<(OsString, Vec<OsString>)> {
    let mut found = None;
    let mut others = Vec::new();
    let mut words = arguments.iter();
    while let Some(word) = words.next() {
        let joined = || word.to_str()?.strip_prefix(option)?.strip_prefix('=');
        if word == "--" {
            others.push(word.clone());
            others.extend(words.by_ref().cloned());
        } else if word == option {
            found = words.next().cloned();
        } else if let Some(value) = joined() {
            found = Some(value.into());
        } else {
            others.push(word.clone());
        }
    }

    Some((found?, others))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_taken_out_of_the_arguments() {
        let taken = |text: &str| {
            let arguments: Vec<OsString> = text.split(' ').map(OsString::from).collect();
            let (value, others) = take_argument(&arguments, "--join")?;
            Some((value, others.join(&OsString::from(" "))))
        };
        let expected = Some(("t".into(), "lote worker --join-bind x --name y".into()));
        assert_eq!(taken("lote worker --join t --join-bind x --name y"), expected);
        assert_eq!(taken("lote worker --join-bind x --join=t --name y"), expected);
        for nothing in ["lote worker --name y", "lote worker --join", "lote run -- x --join t"] {
            assert_eq!(taken(nothing), None, "{nothing}");
        }
    }
}
