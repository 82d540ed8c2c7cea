//! Reads the rarely used options: mail, priority, deadline, and the defaults for steps.

use super::{Directives, timestamps};
use lote_types::parse::MemorySize;
use lote_types::parse::duration::slurm_seconds;
use lote_types::spec::slurm::mail::{Mail, MailEvent};
use lote_types::spec::slurm::{RareOptions, priority_of_nice};

/// Slurm's priorities are positive, so its commands add this to Lote's.
pub const PRIORITY_BASE: i64 = 1_000;

pub fn read(
    directives: &Directives,
    user: &str,
    warnings: &mut Vec<String>,
) -> Result<RareOptions, String> {
    // Invalid numbers are reported where the job's size is parsed.
    let number = |option: &str| directives.value(option)?.parse().ok();

    Ok(RareOptions {
        stdin: directives
            .text("input")
            .filter(|path| !["none", "/dev/null"].contains(&path.as_str())),
        gpus_per_node: directives.text("gpus-per-node"),
        gpus_per_task: directives.text("gpus-per-task"),
        ntasks_per_gpu: number("ntasks-per-gpu"),
        cpus_per_gpu: number("cpus-per-gpu"),
        mem_per_gpu_mib: directives
            .value("mem-per-gpu")
            .and_then(|text| text.parse().ok())
            .map(MemorySize::mib),
        distribution: directives.text("distribution"),
        overcommits: directives.value("overcommit").is_some(),
        // Record only `NONE` and `NIL`, because other `--export` lists may hold secrets.
        export: directives
            .text("export")
            .map(|list| list.to_uppercase())
            .filter(|list| list == "NONE" || list == "NIL"),
        nice: directives.value("nice").map_or(Ok(0), parse_nice)?,
        mail: parse_mail(directives, user, warnings),
        is_resized: false,
    })
}

pub fn parse_nice(text: &str) -> Result<i32, String> {
    if text.is_empty() {
        Ok(100)
    } else {
        text.parse().map_err(|_| format!("Invalid nice value: {text}"))
    }
}

/// Parses the mail options. An invalid value does not fail the job, because job templates often
/// contain placeholder addresses.
fn parse_mail(directives: &Directives, user: &str, warnings: &mut Vec<String>) -> Option<Mail> {
    let recipients =
        directives.value("mail-user").filter(|recipients| !recipients.is_empty()).unwrap_or(user);
    let mut mail = Mail {
        to: recipients.split(',').map(|address| address.trim().to_owned()).collect(),
        ..Mail::default()
    };

    // Repeated `--mail-type` options accumulate.
    for kind in directives
        .0
        .iter()
        .filter(|directive| directive.option == "mail-type")
        .flat_map(|directive| directive.value.split(','))
    {
        match kind.trim().to_uppercase().as_str() {
            "" | "STAGE_OUT" => {}
            "NONE" => mail.events.clear(),
            "ALL" => mail.events.extend([
                MailEvent::Begin,
                MailEvent::End,
                MailEvent::Fail,
                MailEvent::Requeue,
            ]),
            "BEGIN" => mail.events.push(MailEvent::Begin),
            "END" => mail.events.push(MailEvent::End),
            "FAIL" => mail.events.push(MailEvent::Fail),
            "REQUEUE" => mail.events.push(MailEvent::Requeue),
            "TIME_LIMIT" => mail.events.push(MailEvent::TimeLimit),
            "ARRAY_TASKS" => mail.is_for_each_task = true,
            _ => warnings.push(format!(
                "no mail is sent for --mail-type={kind}; the supported types are BEGIN, END, \
                 FAIL, REQUEUE and TIME_LIMIT"
            )),
        }
    }

    mail.events.first()?;
    mail.check().map_err(|reason| warnings.push(format!("no mail is sent: {reason}"))).ok()?;
    Some(mail)
}

pub(super) fn parse_priority(directives: &Directives, nice: i32) -> Result<i16, String> {
    let Some(text) = directives.value("priority") else { return Ok(priority_of_nice(nice)) };
    let requested = if text.eq_ignore_ascii_case("top") { Ok(u32::MAX) } else { text.parse() };
    let requested = requested.map_err(|_| format!("Invalid --priority specification: {text}"))?;
    Ok((i64::from(requested) - PRIORITY_BASE).min(PRIORITY_BASE) as i16)
}

/// The seconds that are left until `--deadline`.
pub(super) fn deadline_s(directives: &Directives, now: u64) -> Result<Option<u64>, String> {
    let Some(text) = directives.value("deadline") else { return Ok(None) };
    let deadline = timestamps::parse_future(text, now)
        .ok_or_else(|| format!("Invalid --deadline specification: {text}"))?;
    let needed_s = directives
        .value("time-min")
        .or(directives.value("time"))
        .and_then(slurm_seconds)
        .unwrap_or(0);

    match deadline.saturating_sub(now) / 1_000 {
        left_s if left_s < needed_s.max(1) => Err(format!(
            "the job cannot end before its --deadline={text}; specify a later deadline or a \
             shorter --time"
        )),
        left_s => Ok(Some(left_s)),
    }
}
