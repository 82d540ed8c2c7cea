//! `stats` of tasks, jobs and schedules (`jobs-and-tasks.md` §11), written where `$expand` asks for
//! them.
//!
//! CPU and disk usage arrives a few seconds after an attempt ends, and is unknown for running
//! attempts. `readIOps` counts all read calls, including reads that reach no disk.

use crate::api::batch::json_writer::ObjectWriter;
use crate::api::batch::record_copies::BatchStats;
use lote_types::model::{Span, Timestamp};

fn span_from_ms(ms: u64) -> Span {
    Span::from_ms(i64::try_from(ms).unwrap_or(i64::MAX))
}

/// Writes a 64-bit integer, which the wire format encodes as a string.
fn write_count(object: &mut ObjectWriter, name: &str, value: u64) {
    object.text(name, &value.to_string());
}

fn gibibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 30)
}

pub fn write(object: &mut ObjectWriter, url: &str, stats: &BatchStats, now: Timestamp) {
    object.object("stats", |object| write_properties(object, &format!("{url}/stats"), stats, now));
}

/// Writes the properties of a `stats` object.
pub(crate) fn write_properties(
    object: &mut ObjectWriter,
    url: &str,
    stats: &BatchStats,
    now: Timestamp,
) {
    object.text("url", url);
    object.time("startTime", stats.since);
    object.time("lastUpdateTime", now.max(stats.since));

    object.span("userCPUTime", span_from_ms(stats.used.user_ms));
    object.span("kernelCPUTime", span_from_ms(stats.used.kernel_ms));
    object.span("wallClockTime", span_from_ms(stats.times.wall_ms(now)));

    write_count(object, "readIOps", stats.used.reads);
    write_count(object, "writeIOps", stats.used.writes);
    object.fraction("readIOGiB", gibibytes(stats.used.read_bytes));
    object.fraction("writeIOGiB", gibibytes(stats.used.written_bytes));

    if let Some((succeeded, failed)) = stats.ends {
        write_count(object, "numSucceededTasks", succeeded);
        write_count(object, "numFailedTasks", failed);
        write_count(object, "numTaskRetries", stats.times.retries);
    }

    object.span("waitTime", span_from_ms(stats.times.waited_ms));
}
