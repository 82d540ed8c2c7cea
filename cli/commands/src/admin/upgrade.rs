//! `lote upgrade`: holds and releases the cluster version. While the version is held, a downgrade
//! to the older build stays possible.

use lote_api::cluster::status::ClusterStatus;
use lote_api::cluster::upgrade::{BlockingCoordinator, UpgradeStatus};
use lote_api::routes;
use lote_client::common_options::{ClientOptions, client};
use lote_terminal::output::print_result;
use serde_json::json;
use std::process::ExitCode;

#[derive(Debug, clap::Subcommand)]
pub enum UpgradeCommand {
    /// Show the version of the cluster's data format, whether it is on hold, and what is needed to
    /// upgrade it.
    Status {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Keep the cluster's data format at its current version, so that you can roll back to the
    /// current build after an upgrade.
    Hold {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Upgrade the cluster's data format as soon as every coordinator supports the next version.
    /// This cannot be undone.
    Release {
        #[command(flatten)]
        common: ClientOptions,
    },
}

pub fn main(command: UpgradeCommand) -> anyhow::Result<ExitCode> {
    lote_client::async_runtime::block_on(async move {
        let (common, change) = match &command {
            UpgradeCommand::Status { common } => (common, None),
            UpgradeCommand::Hold { common } => (common, Some(routes::HOLD_UPGRADE)),
            UpgradeCommand::Release { common } => (common, Some(routes::RELEASE_UPGRADE)),
        };

        let client = client(common)?;
        if let Some(change) = change {
            client.call(change).await?;
        }

        let status = client.ask(routes::STATUS).await?;
        let text = format!("the cluster is at version {}", describe_version(&status));
        print_result(common.output, &json!(status.version), &text)?;
        Ok(ExitCode::SUCCESS)
    })?
}

/// Describes the cluster version in `status`: its number, whether it is held, and what the next
/// version waits for.
pub(crate) fn describe_version(status: &ClusterStatus) -> String {
    let Some(UpgradeStatus { current, next, waits_for }) = &status.version else {
        return "unknown".to_owned();
    };

    let mut text = current.cluster.to_string();
    if let Some(since) = &current.held_since {
        text.push_str(&format!(" (held since {since})"));
    }

    let Some(next) = next else { return text };
    let progress = if !waits_for.is_empty() {
        let blockers: Vec<String> = waits_for.iter().map(describe_blocker).collect();
        format!("is waiting for {}", blockers.join(", "))
    } else if current.held_since.is_some() {
        "will start when you run `lote upgrade release`".to_owned()
    } else {
        "will start shortly".to_owned()
    };
    format!("{text}; the upgrade to version {next} {progress}")
}

fn describe_blocker(coordinator: &BlockingCoordinator) -> String {
    let name = coordinator.name_or_peer();
    match &coordinator.supports {
        None => format!("{name} (not responding)"),
        Some(supports) => format!("{name} (supports only {supports})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;

    #[test]
    fn the_version_in_a_sentence() {
        let waiting = json!([
            { "name": "c2", "peer": "p2", "supports": { "oldest": 1, "newest": 2 } },
            { "name": null, "peer": "p3", "supports": null },
        ]);
        for (version, expected) in [
            (json!({ "cluster": 2 }), "2"),
            (json!({ "cluster": 2, "heldSince": "noon" }), "2 (held since noon)"),
            (json!({ "cluster": 2, "next": 3 }), "2; the upgrade to version 3 will start shortly"),
            (
                json!({ "cluster": 2, "next": 3, "heldSince": "noon" }),
                "2 (held since noon); the upgrade to version 3 will start when you run `lote \
                 upgrade release`",
            ),
            (
                json!({ "cluster": 2, "next": 3, "waitsFor": waiting }),
                "2; the upgrade to version 3 is waiting for c2 (supports only 1-2), p3 (not \
                 responding)",
            ),
        ] {
            assert_eq!(
                describe_version(
                    &ClusterStatus::deserialize(json!({ "version": version })).unwrap()
                ),
                expected
            );
        }
    }
}
