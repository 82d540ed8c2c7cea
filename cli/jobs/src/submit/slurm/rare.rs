//! Reads the rarely used options: mail, priority, deadline, and the defaults for steps.

use super::{Directives, moments};
use lote_types::spec::slurm::mail::{Event, Mail};
use lote_types::spec::slurm::{RareOptions, priority_of_nice};
use lote_types::typed::Memory;
use lote_types::typed::duration::slurm_seconds;

/// Slurm's priorities are positive, so its commands add this to Lote's.
pub const PRIORITY_BASE: i64 = 1_000;

pub(super) fn read(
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
            .map(Memory::mib),
        distribution: directives.text("distribution"),
        overcommits: directives.value("overcommit").is_some(),
        // Record only `NONE` and `NIL`, because other `--export` lists may hold secrets.
        export: directives
            .text("export")
            .map(|list| list.to_uppercase())
            .filter(|list| list == "NONE" || list == "NIL"),
        nice: directives.value("nice").map_or(Ok(0), nice)?,
        mail: mail(directives, user, warnings),
        is_resized: false,
    })
}

pub fn nice(text: &str) -> Result<i32, String> {
    if text.is_empty() {
        Ok(100)
    } else {
        text.parse().map_err(|_| format!("Invalid nice value: {text}"))
    }
}

/// Parses the mail options. An invalid value does not fail the job, because job templates often
/// contain placeholder addresses.
fn mail(directives: &Directives, user: &str, warnings: &mut Vec<String>) -> Option<Mail> {
    let to = directives.value("mail-user").filter(|to| !to.is_empty()).unwrap_or(user);
    let mut mail =
        Mail { to: to.split(',').map(|one| one.trim().to_owned()).collect(), ..Mail::default() };

    // Repeated `--mail-type` options accumulate.
    for kind in directives
        .0
        .iter()
        .filter(|line| line.option == "mail-type")
        .flat_map(|line| line.value.split(','))
    {
        match kind.trim().to_uppercase().as_str() {
            "" | "STAGE_OUT" => {}
            "NONE" => mail.events.clear(),
            "ALL" => mail.events.extend([Event::Begin, Event::End, Event::Fail, Event::Requeue]),
            "BEGIN" => mail.events.push(Event::Begin),
            "END" => mail.events.push(Event::End),
            "FAIL" => mail.events.push(Event::Fail),
            "REQUEUE" => mail.events.push(Event::Requeue),
            "TIME_LIMIT" => mail.events.push(Event::TimeLimit),
            "ARRAY_TASKS" => mail.is_for_each_task = true,
            _ => warnings.push(format!(
                "no mail is sent for --mail-type={kind}; BEGIN, END, FAIL, REQUEUE and TIME_LIMIT \
                 have one"
            )),
        }
    }

    mail.events.first()?;
    mail.check().map_err(|why| warnings.push(format!("no mail is sent: {why}"))).ok()?;
    Some(mail)
}

pub(super) fn priority(directives: &Directives, nice: i32) -> Result<i16, String> {
    let Some(text) = directives.value("priority") else { return Ok(priority_of_nice(nice)) };
    let asked = if text.eq_ignore_ascii_case("top") { Ok(u32::MAX) } else { text.parse() };
    let asked = asked.map_err(|_| format!("Invalid --priority specification: {text}"))?;
    Ok((i64::from(asked) - PRIORITY_BASE).min(PRIORITY_BASE) as i16)
}

/// The seconds that are left until `--deadline`.
pub(super) fn deadline_s(directives: &Directives, now: u64) -> Result<Option<u64>, String> {
    let Some(text) = directives.value("deadline") else { return Ok(None) };
    let at = moments::read_coming(text, now)
        .ok_or_else(|| format!("Invalid --deadline specification: {text}"))?;
    let needed_s = directives
        .value("time-min")
        .or(directives.value("time"))
        .and_then(slurm_seconds)
        .unwrap_or(0);

    match at.saturating_sub(now) / 1_000 {
        left_s if left_s < needed_s.max(1) => Err(format!(
            "the job cannot end before its --deadline={text}; give a later one, or less --time"
        )),
        left_s => Ok(Some(left_s)),
    }
}
