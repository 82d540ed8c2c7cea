//! Uploads the output files of an attempt whose process has ended.

use super::{AttemptActor, AttemptSubject};
use crate::attempt::state_machine::AttemptEvent;
use crate::attempt::upload::{self, ReadPermissions, UploadContext};
use crate::transfer::Retries;
use crate::users::TaskUsers;
use actix::Context;
use lote_types::model::OutputFile;
use std::time::Duration;

impl AttemptActor {
    pub(super) fn upload_files(&mut self, indices: &[usize], ctx: &mut Context<Self>) {
        let store = self.store();
        let files = self.output_files(indices);
        let context = self.upload_context(&files);

        let retries = self.upload_retries();
        let rules = self.subject.store_rules().clone();
        let paths = self.subject.stamped_inputs().map(|inputs| inputs.paths);
        let check_mount = self.mount_check();
        let has_project = self.has_project();
        let work = async move {
            if has_project
                && let Err(failure) = upload::project_links::check(&files, &context).await
            {
                return Ok(Some(failure));
            }

            let files: Vec<&OutputFile> = files.iter().collect();
            let failure =
                upload::upload_by_rules(&store, &files, &context, &rules, paths, retries).await;
            let mounted = crate::spans::spawn_blocking(check_mount).await;
            Ok(failure.or(mounted.map_err(|join_error| join_error.to_string())?.err()))
        };
        self.transfer = Some(self.spawn_step(work, AttemptEvent::Uploaded, ctx));
    }

    pub(super) fn upload_context(&self, files: &[OutputFile]) -> UploadContext {
        let names_variables = files.iter().any(|file| file.pattern.contains('$'));
        UploadContext {
            node_root: self.node.layout.root.clone(),
            directories: self.directories.clone(),
            environment: if names_variables { self.environment() } else { Default::default() },
            producer: self.producer(),
            reader: self.reader(),
            folder: self
                .process()
                .and_then(|process| process.folder.clone())
                .map(|folder| self.written_path(folder).into()),
            groups: self.supplementary_groups(),
        }
    }

    pub(super) fn upload_retries(&self) -> Retries {
        let patience =
            if self.outlives_lease() { Duration::MAX } else { self.host.retries.patience };
        Retries { patience, ..self.host.retries }
    }

    fn reader(&self) -> ReadPermissions {
        match self.credentials() {
            _ if self.system().is_some() => ReadPermissions::System,
            Some(credentials) => ReadPermissions::Task(credentials),
            None if self.host.task_users == TaskUsers::Worker => ReadPermissions::Worker,
            None => ReadPermissions::Container,
        }
    }

    fn output_files(&self, indices: &[usize]) -> Vec<OutputFile> {
        let AttemptSubject::Task(work) = &self.subject else { return Vec::new() };
        indices
            .iter()
            .filter_map(|index| work.launch.spec.output_files.get(*index))
            .cloned()
            .collect()
    }
}
