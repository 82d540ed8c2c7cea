//! Logging to standard error, and the libraries that are silenced by default.

use std::fs::File;
use std::io::IsTerminal;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, fmt};

/// How a program logs.
#[derive(Debug, Clone, clap::Args)]
pub struct LogArguments {
    /// Log filter, e.g. `info` or `lote_coordinator=debug` [default: warn; off for `lote sim`]
    #[arg(long, global = true, env = "LOTE_LOG")]
    log: Option<String>,
    /// Write logs as JSON lines.
    #[arg(long, global = true)]
    log_json: bool,
}

/// Libraries that are silenced by default. openraft logs an error for every attempt to reach a lost
/// member, more than once a second; Lote logs that itself, and reports openraft's fatal errors on
/// exit. actix logs an error for any input that is not HTTP, and rustls warns whenever a Java
/// client closes a connection.
const SILENCED_LIBRARIES: [&str; 3] = ["openraft", "actix_http", "rustls"];

/// Enables the spans, which all have this target and level, so that a line has their ids whatever
/// the filter. No event has this target.
const SPANS: &str = "lote_span=error";

/// The crates whose filters also cover other crates, so that users need not know how the code is
/// divided.
const COVERED_CRATES: [(&str, &[&str]); 4] = [
    ("lote_worker", &["lote_keeper"]),
    ("lote_coordinator", &["lote_console", "lote_core"]),
    ("lote_cli", &["lote_client", "lote_jobs", "lote_commands", "lote_members"]),
    ("lote_slurm", &["lote_steps"]),
];

/// Repeats a directive for the crates that its target covers.
fn implied_directives(directive: &str) -> Vec<String> {
    let mut implied = Vec::new();
    for (outer, inner_crates) in COVERED_CRATES {
        let Some(rest) = directive.trim().strip_prefix(outer) else { continue };
        if !rest.is_empty() && !rest.starts_with(['=', ':', '[']) {
            continue;
        }

        implied.extend(inner_crates.iter().map(|inner| format!("{inner}{rest}")));
    }
    implied
}

/// Parses `filter`, and turns the `SILENCED_LIBRARIES` off unless it names them.
fn log_filter(filter: &str) -> EnvFilter {
    let is_valid = !filter.is_empty() && EnvFilter::try_new(filter).is_ok();
    let filter = if is_valid { filter } else { "warn" };

    // The last directive for a target wins, so the user's own come after the implied ones.
    let mut directives: Vec<String> = filter.split(',').flat_map(implied_directives).collect();
    directives.extend([SPANS.to_owned(), filter.to_owned()]);

    let is_named =
        |name: &str| filter.split(',').any(|directive| directive.trim_start().starts_with(name));
    directives.extend(
        SILENCED_LIBRARIES.iter().filter(|name| !is_named(name)).map(|name| format!("{name}=off")),
    );
    EnvFilter::new(directives.join(","))
}

impl LogArguments {
    /// Starts logging. `file` always logs at `info`, whatever the filter.
    pub fn start(&self, default_filter: &str, file: Option<File>) {
        let filter = self.log.as_deref().unwrap_or(default_filter);

        // On a full disk the line is dropped silently, because printing the error would fail too
        // and panic.
        let stderr_layer = fmt::layer()
            .with_writer(std::io::stderr)
            .with_ansi(std::io::stderr().is_terminal())
            .log_internal_errors(false);
        let stderr_layer = if self.log_json {
            stderr_layer.json().boxed()
        } else {
            stderr_layer.compact().boxed()
        };

        let file_layer = file.map(|file| {
            let file_layer =
                fmt::layer().with_writer(file).with_ansi(false).log_internal_errors(false);
            file_layer.compact().with_filter(log_filter("info"))
        });

        // The first layer formats the fields of spans for both, and the file must get no colours.
        let subscriber = tracing_subscriber::registry()
            .with(file_layer)
            .with(stderr_layer.with_filter(log_filter(filter)));
        // Ignore a second initialisation, which happens only in tests.
        let _ = subscriber.try_init();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing_subscriber::filter::Targets;

    #[test]
    fn a_filter_covers_the_crates_that_belong_to_its_target() {
        for (asked, target, is_logged) in [
            ("lote_worker=debug", "lote_keeper::protocol::client", true),
            ("lote_worker", "lote_keeper", true),
            ("lote_worker::host=debug", "lote_keeper::protocol::client", false),
            ("debug,lote_worker=warn", "lote_keeper", false),
            ("lote_keeper=off,lote_worker=debug", "lote_keeper", false),
            ("lote_worker=debug", "lote_core", false),
            ("lote_coordinator=debug", "lote_console", true),
            ("lote_coordinator::leader=debug", "lote_core::leader", true),
            ("lote_cli=debug", "lote_client", true),
            ("lote_cli=debug", "lote_jobs", true),
            ("lote_cli=debug", "lote_commands", true),
            ("lote_cli=debug", "lote_members", true),
            ("lote_client=debug", "lote_jobs", false),
            ("lote_slurm=debug", "lote_steps", true),
        ] {
            let targets: Targets = log_filter(asked).to_string().parse().unwrap();
            assert_eq!(
                targets.would_enable(target, &"debug".parse().unwrap()),
                is_logged,
                "{asked}: {target}"
            );
        }
    }

    #[test]
    fn some_speak_only_when_they_are_asked() {
        for (asked, expected) in [
            ("warn", &["actix_http=off", "openraft=off", "warn"][..]),
            (
                "debug,lote_worker=info",
                &[
                    "actix_http=off",
                    "openraft=off",
                    "lote_keeper=info",
                    "lote_worker=info",
                    "debug",
                ],
            ),
            ("info,openraft::core=debug", &["actix_http=off", "openraft::core=debug", "info"]),
            ("warn,openraft=error", &["actix_http=off", "openraft=error", "warn"]),
            ("warn,actix_http=debug", &["actix_http=debug", "openraft=off", "warn"]),
            ("", &["actix_http=off", "openraft=off", "warn"]),
            ("no=such=filter", &["actix_http=off", "openraft=off", "warn"]),
        ] {
            let filter = log_filter(asked).to_string();
            let sorted = |directives: &mut dyn Iterator<Item = &str>| {
                directives.map(str::to_owned).collect::<std::collections::BTreeSet<_>>()
            };
            // The order of equally specific directives is unspecified.
            assert_eq!(
                sorted(&mut filter.split(',')),
                sorted(&mut expected.iter().copied().chain(["rustls=off", SPANS])),
                "{asked}"
            );
        }
    }
}
