//! Tells the leader which boot the machine is in, and runs the operator's reboot command on the
//! leader's order.

mod inhibitors;

use crate::context::HostContext;
use lote_keeper::isolation::systemd_scope::is_machine_stopping;
use lote_shared::hook;
use lote_types::model::{
    BootReport, KernelBootId, MachineBoot, REBOOT_TIMEOUT_MS, RebootOrder, Timestamp,
};
use lote_types::protocol::host::HostMessage;
use procfs::{CurrentSI, KernelStats};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

/// The report is repeated, because a change of leader can lose it.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// Names the last order that this worker obeyed, so that a restart of the worker does not repeat
/// the command.
const LAST_ORDER_FILE: &str = "last-reboot-order";

#[derive(Clone)]
pub(super) struct Rebooter {
    host: Arc<HostContext>,
    command: Option<String>,
    boot: MachineBoot,
}

impl Rebooter {
    /// Returns `None` if the worker could not tell one boot from the next.
    pub fn start(host: Arc<HostContext>, command: Option<String>) -> Option<Rebooter> {
        let boot = read_boot(command.is_some())
            .inspect_err(|error| {
                tracing::warn!(
                    %error,
                    "cannot read the machine's boot information in /proc, so `lote host reboot` \
                     will be refused"
                )
            })
            .ok()?;

        let rebooter = Rebooter { host, command, boot };
        actix_rt::spawn(rebooter.clone().keep_reporting());
        Some(rebooter)
    }

    async fn keep_reporting(self) {
        loop {
            tokio::time::sleep(REPORT_INTERVAL).await;
            self.report();
        }
    }

    pub fn report(&self) {
        self.host.outgoing.push(HostMessage::Boot(BootReport::Running(self.boot.clone())));
    }

    pub async fn handle_order(self, order: RebootOrder) {
        if order.boot == self.boot.id
            && let Err(reason) = self.run_command(order).await
        {
            tracing::error!(reason, "this machine did not reboot");
            self.host.outgoing.push(HostMessage::Boot(BootReport::RebootFailed { order, reason }));
        }
    }

    async fn run_command(&self, order: RebootOrder) -> Result<(), String> {
        let command = self.command.as_ref().ok_or("its worker no longer has a reboot command")?;
        let is_new = record_order(&self.host.data_dir.join(LAST_ORDER_FILE), order)
            .map_err(|error| format!("its worker could not record the reboot request: {error}"))?;
        if !is_new {
            return Ok(());
        }

        inhibitors::check().await?;

        tracing::warn!("rebooting this machine at an operator's request");
        let limit = Duration::from_millis(REBOOT_TIMEOUT_MS);
        let Err(failure) = hook::run(command, &[], limit).await else { return Ok(()) };

        // The shutdown may have ended the command that began it.
        let is_stopping = tokio::task::spawn_blocking(is_machine_stopping).await.unwrap_or(false);
        if is_stopping { Ok(()) } else { Err(format!("its reboot command {failure}")) }
    }
}

fn read_boot(has_reboot_command: bool) -> io::Result<MachineBoot> {
    let digits = lote_shared::machine_id::kernel().replace('-', "");
    let id = u128::from_str_radix(&digits, 16).map_err(io::Error::other)?;
    let release = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let since_s = KernelStats::current().map_err(io::Error::other)?.btime;

    Ok(MachineBoot {
        id: KernelBootId(id.to_be_bytes()),
        since: Timestamp(since_s.saturating_mul(1_000)),
        kernel: release.trim().to_owned(),
        has_reboot_command,
    })
}

/// Records the order, and returns whether it is new. The file needs no sync, because the order ends
/// with the boot.
fn record_order(path: &Path, order: RebootOrder) -> io::Result<bool> {
    let text = order.issued.0.to_string();
    match fs::read(path) {
        Ok(last) if last == text.as_bytes() => Ok(false),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => fs::write(path, text).map(|()| true),
    }
}
