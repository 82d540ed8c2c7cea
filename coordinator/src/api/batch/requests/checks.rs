//! The rules for values of jobs, tasks and schedules. Azure's parsers and Lote's own submissions
//! both apply them.
//!
//! An error names the property as the Azure Batch API does. `parent` is the path of the object that
//! has the property; empty at the top.

use crate::api::batch::errors::{Code, Error};
use lote_core::state::INSTANCES_MAX;
use lote_types::model::{
    EnvironmentSetting, InvalidName, JobId, MetadataItem, Recurrence, Span, Terminal, TerminalSize,
    WarnBefore, signal_number,
};
use std::fmt::Display;
use std::ops::RangeInclusive;

const DISPLAY_NAME_MAX: usize = 1_024;
/// Maximum size of metadata in bytes, summed over names and values (`pools-and-nodes.md` §2.1).
const METADATA_BYTES_MAX: usize = 32 * 1024;
const TERM_MAX: usize = 64;
/// Minimum start window and recurrence interval.
const RECURRENCE_MIN: Span = Span::from_secs(60);
/// Image name prefixes that make podman load the image from the host's own files or stores.
const LOCAL_IMAGE_KINDS: [&str; 7] =
    ["containers-storage", "dir", "docker-archive", "docker-daemon", "oci", "oci-archive", "sif"];

pub fn property_path(parent: &str, name: &str) -> String {
    if parent.is_empty() { name.to_owned() } else { format!("{parent}.{name}") }
}

fn invalid(parent: &str, name: &str, value: &dyn Display, reason: &str) -> Error {
    Error::property(&property_path(parent, name), &value.to_string(), reason)
}

fn invalid_constraint(parent: &str, name: &str, value: &dyn Display, reason: &str) -> Error {
    Error::property_with_code(
        Code::InvalidConstraintValue,
        &property_path(parent, name),
        &value.to_string(),
        reason,
    )
}

/// Refuses a string with a NUL, which cannot be passed to a process.
pub fn without_nul(parent: &str, name: &str, text: &str) -> Result<(), Error> {
    if text.contains('\0') {
        return Err(invalid(parent, name, &text, "it contains a NUL character"));
    }
    Ok(())
}

pub fn required_text(parent: &str, name: &str, text: &str) -> Result<(), Error> {
    if text.is_empty() {
        return Err(invalid(parent, name, &text, "it is empty"));
    }
    without_nul(parent, name, text)
}

pub fn in_range<T>(
    parent: &str,
    name: &str,
    number: i64,
    range: RangeInclusive<T>,
) -> Result<T, Error>
where
    T: TryFrom<i64> + PartialOrd + Display,
{
    T::try_from(number).ok().filter(|number| range.contains(number)).ok_or_else(|| {
        invalid(
            parent,
            name,
            &number,
            &format!("it must be from {} to {}", range.start(), range.end()),
        )
    })
}

/// Parses the id of a pool, job, task or the like.
pub fn id<T>(
    parent: &str,
    name: &str,
    text: &str,
    parse: impl Fn(&str) -> Result<T, InvalidName>,
) -> Result<T, Error> {
    parse(text).map_err(|error| invalid(parent, name, &text, &error.to_string()))
}

/// Parses the id of a new job. Refuses `:`, which is reserved for the ids that schedules generate.
pub fn new_job_id(text: &str) -> Result<JobId, InvalidName> {
    if text.contains(':') {
        return Err(InvalidName::Character { name: text.to_owned(), character: ':' });
    }
    JobId::new(text)
}

pub fn display_name(parent: &str, text: String) -> Result<String, Error> {
    if text.chars().count() > DISPLAY_NAME_MAX {
        let reason = format!("it is longer than {DISPLAY_NAME_MAX} characters");
        return Err(invalid(parent, "displayName", &text, &reason));
    }
    Ok(text)
}

pub fn metadata(parent: &str, items: &[MetadataItem]) -> Result<(), Error> {
    let is_control = |c: char| c.is_control() && !matches!(c, '\t' | '\n' | '\r');

    let mut bytes = 0;
    for (index, MetadataItem { name, value }) in items.iter().enumerate() {
        bytes += name.len() + value.len();
        let code = if name.is_empty() {
            Code::EmptyMetadataKey
        } else if name.contains(is_control) || value.contains(is_control) {
            Code::InvalidMetadata
        } else if bytes > METADATA_BYTES_MAX {
            Code::MetadataTooLarge
        } else {
            continue;
        };
        return Err(Error::new(code)
            .with("PropertyName", property_path(parent, &format!("metadata[{index}].name"))));
    }

    Ok(())
}

pub fn variable(parent: &str, variable: &EnvironmentSetting) -> Result<(), Error> {
    required_text(parent, "name", &variable.name)?;
    if variable.name.contains('=') {
        return Err(invalid(parent, "name", &variable.name, "it must not contain `=`"));
    }
    without_nul(parent, "value", &variable.value)
}

pub fn priority(parent: &str, number: i64) -> Result<i16, Error> {
    i16::try_from(number).ok().filter(|priority| (-1000..=1000).contains(priority)).ok_or_else(
        || {
            let reason = "it must be from -1000 to 1000";
            Error::property_with_code(
                Code::OutOfRangePriority,
                &property_path(parent, "priority"),
                &number.to_string(),
                reason,
            )
        },
    )
}

pub fn max_parallel_tasks(parent: &str, number: i64) -> Result<i32, Error> {
    let reason = match i32::try_from(number) {
        Ok(count @ (-1 | 1..)) => return Ok(count),
        Ok(_) => "it must be at least 1, or -1 for no limit",
        Err(_) => "it does not fit in a 32-bit integer",
    };
    Err(invalid(parent, "maxParallelTasks", &number, reason))
}

pub fn retry_count(parent: &str, number: i64) -> Result<i32, Error> {
    let count = i32::try_from(number).ok().filter(|count| *count >= -1);
    count.ok_or_else(|| {
        invalid_constraint(
            parent,
            "maxTaskRetryCount",
            &number,
            "it must be at least 0, or -1 for unlimited retries",
        )
    })
}

/// Checks a time limit; `None` is unlimited.
pub fn wall_clock(parent: &str, span: Option<Span>) -> Result<Span, Error> {
    let span = span.unwrap_or(Span::UNLIMITED);
    if span <= Span::default() {
        return Err(invalid_constraint(
            parent,
            "maxWallClockTime",
            &span,
            "it must be greater than zero",
        ));
    }
    Ok(span)
}

/// Checks the slots that a task takes; `None` is one slot.
pub fn slots(parent: &str, number: Option<i64>, is_multi_instance: bool) -> Result<u16, Error> {
    let slots = in_range(parent, "requiredSlots", number.unwrap_or(1), 1..=u16::MAX)?;
    if is_multi_instance && slots != 1 {
        let reason = "it must be 1 for a multi-instance task, which uses one slot on each of its \
                      nodes";
        return Err(invalid(parent, "requiredSlots", &slots, reason));
    }
    Ok(slots)
}

pub fn instances(parent: &str, number: i64) -> Result<u16, Error> {
    in_range(parent, "numberOfInstances", number, 1..=INSTANCES_MAX)
}

pub fn image(parent: &str, image: &str) -> Result<(), Error> {
    required_text(parent, "imageName", image)?;

    let is_local = image.split_once(':').is_some_and(|(kind, _)| LOCAL_IMAGE_KINDS.contains(&kind));
    if image.starts_with('-') || image.contains(char::is_whitespace) || is_local {
        return Err(invalid(parent, "imageName", &image, "it is not the name of an image"));
    }
    Ok(())
}

pub fn terminal(parent: &str, rows: i64, columns: i64, term: String) -> Result<Terminal, Error> {
    let size = TerminalSize {
        rows: in_range(parent, "rows", rows, 1..=Terminal::SIDE_MAX)?,
        columns: in_range(parent, "columns", columns, 1..=Terminal::SIDE_MAX)?,
    };

    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-+._".contains(&byte);
    if term.len() > TERM_MAX || !term.bytes().all(is_name_byte) {
        return Err(invalid(parent, "term", &term, "it is not a valid terminal type"));
    }
    Ok(Terminal { size, term })
}

pub fn warning(
    parent: &str,
    signal: String,
    seconds: i64,
    shell_only: bool,
) -> Result<WarnBefore, Error> {
    if signal_number(&signal).is_none() {
        return Err(invalid(
            parent,
            "signal",
            &signal,
            "it must be a signal name or number, such as `USR1` or `10`",
        ));
    }
    let seconds = in_range(parent, "seconds", seconds, 0..=WarnBefore::SECONDS_MAX)?;
    Ok(WarnBefore { signal, seconds, shell_only })
}

/// Checks a schedule's times. An unlimited span counts as absent.
pub fn recurrence(parent: &str, times: Recurrence) -> Result<Recurrence, Error> {
    let at_least_a_minute = |name: &str, span: Option<Span>| match span {
        Some(span) if span < RECURRENCE_MIN => {
            Err(invalid(parent, name, &span, "it must be a minute or more"))
        }
        span => Ok(span.filter(|span| !span.is_unlimited())),
    };
    let start_window = at_least_a_minute("startWindow", times.start_window)?;
    let interval = at_least_a_minute("recurrenceInterval", times.interval)?;

    if let Some((first, last)) = times.not_before.zip(times.not_after)
        && last <= first
    {
        return Err(invalid(
            parent,
            "doNotRunAfter",
            &last,
            &format!("it must be later than doNotRunUntil, which is {first}"),
        ));
    }
    Ok(Recurrence { start_window, interval, ..times })
}
