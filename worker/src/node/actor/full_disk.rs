//! Closes a node whose disk is low, frees what it may, and finds the file that keeps it closed.

use super::NodeActor;
use crate::context::HostContext;
use crate::disk::space::DiskStatus;
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use lote_keeper::remove_tree::remove_tree;
use lote_shared::large_files::{self, NOTABLE_BYTES};
use lote_types::model::FullWorkerDisk;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// How soon a low disk is checked again.
const RECHECK_DELAY: Duration = Duration::from_secs(1);
/// A job is named instead of the largest file if it takes this many times as much space.
const SPREAD_JOB_FACTOR: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct DiskChecks {
    is_recheck_planned: bool,
    is_making_room: bool,
    is_examining: bool,
    /// The free space when the closed node last searched for its largest file.
    examined_free_bytes: Option<u64>,
}

impl NodeActor {
    pub(super) fn check_disk(&mut self, ctx: &mut Context<Self>) {
        if self.close_or_open(ctx) {
            self.make_room(ctx);
            self.evict_packages(ctx);
            self.plan_recheck(ctx);
        }
    }

    /// Returns whether the disk is low. One that has a fault or cannot be measured is not.
    fn close_or_open(&mut self, ctx: &mut Context<Self>) -> bool {
        let Some(disk) = self.host.disk.status(self.host.reserved_disk_bytes) else {
            return false;
        };

        if self.host.reclaimer.expects_removals(&disk) {
            self.query_jobs_that_keep_files(ctx);
        }

        // The node stays open while copies of stored files may still make room.
        let may_recover = self.host.reclaimer.may_help() && !disk.is_exhausted();
        if !(disk.is_low() && may_recover) {
            self.step(ctx, |machine, now| machine.on_disk(now, disk.is_low()));
        }

        if self.machine.is_full() {
            self.examine_disk(disk, ctx);
        } else {
            self.disk.examined_free_bytes = None;
        }
        disk.is_low()
    }

    fn query_jobs_that_keep_files(&mut self, ctx: &mut Context<Self>) {
        let tasks = Arc::clone(&self.host.reclaimer.tasks);
        let node = Arc::clone(&self.context);
        let keeps_files = |job: &str| tasks.waits_for_job(&node.layout.root, job);
        self.step(ctx, |machine, now| machine.on_space_short(now, keeps_files));
    }

    fn make_room(&mut self, ctx: &mut Context<Self>) {
        if std::mem::replace(&mut self.disk.is_making_room, true) {
            return;
        }

        let reclaimer = Arc::clone(&self.host.reclaimer);
        let making_room = async move { reclaimer.make_room(0).await };
        ctx.spawn(making_room.into_actor(self).map(|_, actor, ctx| {
            actor.disk.is_making_room = false;
            actor.close_or_open(ctx);
        }));
    }

    fn plan_recheck(&mut self, ctx: &mut Context<Self>) {
        if std::mem::replace(&mut self.disk.is_recheck_planned, true) {
            return;
        }

        ctx.run_later(RECHECK_DELAY, |actor, ctx| {
            actor.disk.is_recheck_planned = false;
            actor.check_disk(ctx);
        });
    }

    /// Removes users' unused packages, and then checks the disk again. Only running attempts count,
    /// because a node with a low disk has returned its queued tasks.
    fn evict_packages(&mut self, ctx: &mut Context<Self>) {
        for package in self.packages.set_unused_aside(&self.context.layout.root) {
            let removal = self.background.spawn_blocking(crate::spans::in_current(move || {
                if let Err(error) = remove_tree(&package) {
                    let package = package.display();
                    tracing::warn!(%package, %error, "could not remove an unused package");
                }
            }));
            ctx.spawn(removal.into_actor(self).map(|_, actor, ctx| actor.check_disk(ctx)));
        }
    }

    fn examine_disk(&mut self, disk: DiskStatus, ctx: &mut Context<Self>) {
        let is_unchanged = |examined: u64| examined.abs_diff(disk.free.bytes) < NOTABLE_BYTES;
        if self.disk.is_examining || self.disk.examined_free_bytes.is_some_and(is_unchanged) {
            return;
        }
        self.disk.is_examining = true;
        self.disk.examined_free_bytes = Some(disk.free.bytes);

        let host = Arc::clone(&self.host);
        let root = self.context.layout.root.clone();
        let search = tokio::task::spawn_blocking(move || find_largest_file(&host, &root, disk));
        ctx.spawn(search.into_actor(self).map(|found, actor, ctx| {
            actor.disk.is_examining = false;
            if let Ok(found) = found {
                actor.step(ctx, |machine, now| machine.on_disk_examined(now, &found));
            }
        }));
    }
}

/// Names no file that is small beside the space that is lacking. Names a job's folder instead of a
/// file if the space is spread over many files of that job. Blocking.
fn find_largest_file(host: &HostContext, root: &Path, disk: DiskStatus) -> FullWorkerDisk {
    let jobs_folder = root.join("workitems");
    let (mut files, jobs) = large_files::largest_files_and_folders(&jobs_folder, 1, |file| {
        file.ancestors().find(|folder| folder.parent() == Some(&jobs_folder)).unwrap_or(file)
    });
    files.extend(host.disk_watch.logs_of_culprits());

    let file_bytes = files.iter().map(|file| file.bytes).max().unwrap_or(0);
    files.extend(jobs.into_iter().filter(|job| job.bytes / SPREAD_JOB_FACTOR > file_bytes));

    let lacking_bytes = disk.kept.bytes.saturating_sub(disk.free.bytes);
    let notable_bytes = NOTABLE_BYTES.max(lacking_bytes / 10);
    let largest = files.into_iter().max().filter(|file| file.bytes >= notable_bytes);
    FullWorkerDisk {
        data_dir: host.data_dir.to_string_lossy().into_owned(),
        largest_bytes: largest.as_ref().map_or(0, |file| file.bytes),
        largest_file: largest.and_then(|file| file.path.into_os_string().into_string().ok()),
    }
}
