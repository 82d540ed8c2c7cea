//! `lote backup --every`: tells the cluster about each run, so that `lote status` reports a backup
//! that has failed or is late. Lote does not start the runs; a timer or cron does.

use super::BackupInfo;
use anyhow::{Context, ensure};
use lote_api::cluster::backups::{BackupEvent, BackupScheduleReport};
use lote_api::routes;
use lote_client::Client;
use lote_client::identity::env_file::ENV_FILE;
use lote_shared::network::PeerIdentity;
use lote_terminal::note;
use lote_types::parse::duration::Seconds;
use std::path::{Path, PathBuf};

/// The backup schedule of the coordinator that owns a data folder.
pub(super) struct Schedule {
    data_dir: PathBuf,
    coordinator: String,
}

impl Schedule {
    pub(super) fn of(data_dir: &Path) -> anyhow::Result<Schedule> {
        let identity = PeerIdentity::load(&data_dir.join("coordinator/identity"));
        let identity = identity.with_context(|| {
            format!(
                "a backup schedule belongs to a coordinator, so --data-dir must be a coordinator's \
                 data folder, which {} is not",
                data_dir.display()
            )
        })?;
        Ok(Schedule { data_dir: data_dir.to_owned(), coordinator: identity.peer().to_string() })
    }

    /// Makes one backup, and reports its start and its result.
    pub(super) fn run(
        &self,
        period: Seconds,
        make_backup: impl FnOnce() -> anyhow::Result<BackupInfo>,
    ) -> anyhow::Result<BackupInfo> {
        ensure!(
            period.0 > 0,
            "--every must not be 0; give the time between two backups, such as 1d"
        );

        // The backup matters more than its record.
        let warn = |error| {
            note!("warning: the backup continues, but `lote status` cannot monitor it: {error:#}")
        };
        let has_started = self.report(BackupEvent::Started { period_seconds: period.0 });
        let has_started = has_started.map_err(warn).is_ok();

        let result = make_backup();
        if has_started {
            let end = match &result {
                Ok(info) => match info.failure() {
                    Some(reason) => BackupEvent::Failed { reason },
                    None => BackupEvent::Succeeded,
                },
                Err(error) => BackupEvent::Failed { reason: format!("{error:#}") },
            };
            self.report(end).unwrap_or_else(warn);
        }
        result
    }

    pub(super) fn forget(&self) -> anyhow::Result<()> {
        self.report(BackupEvent::Forget)
    }

    fn report(&self, event: BackupEvent) -> anyhow::Result<()> {
        let report = BackupScheduleReport { coordinator: self.coordinator.clone(), event };
        let request = routes::RECORD_BACKUP_SCHEDULE.body(&report)?;

        crate::block_on(async {
            Client::from_env_file(&self.data_dir.join(ENV_FILE))?.call(request).await
        })??;
        Ok(())
    }
}
