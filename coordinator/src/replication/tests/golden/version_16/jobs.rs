//! The new members of stored jobs, and the groups of their failures.

use super::{is_raised, new_name};
use lote_core::state::Action;
use lote_core::state::command::{FirstTasks, JobWithTasks};
use lote_core::state::testing::*;
use lote_types::model::result_stamp::Digest;
use lote_types::model::{AttemptOutcome, FailureInfo};
use lote_types::spec::JobSpec;
use lote_types::spec::folder_snapshot::{ProjectMount, SentTree, Snapshot};
use lote_types::spec::stored_job::{Project, StoredJob};

/// Each member is refused before the raise. After it, the log holds the member's name.
pub fn new_members(w: &mut World) {
    let pool = new_name(w);
    w.pool(&pool, 0, 1);

    for stored in [
        StoredJob { is_each_folder: true, ..StoredJob::default() },
        StoredJob { has_parameters: true, ..StoredJob::default() },
        StoredJob { is_narrowed: true, ..StoredJob::default() },
        StoredJob { inputs: vec!["masks=lote:masks/{}".to_owned()], ..StoredJob::default() },
        with_project(ProjectMount::Separate),
        with_project(ProjectMount::BeneathScratch),
    ] {
        let spec = JobSpec { stored: Some(Box::new(stored)), ..job_spec(&new_name(w), &pool) };
        let tasks = FirstTasks::Few(vec![task_add("1")]);
        let jobs = vec![JobWithTasks { spec, after: Vec::new(), tasks }];

        assert_eq!(w.act(Action::JobsCheck { jobs: jobs.clone() }).is_ok(), is_raised(w));
        assert_eq!(w.act(Action::JobsMake { jobs }).is_ok(), is_raised(w));
    }
}

/// After the raise, the tasks that one pattern has failed share a group.
pub fn wrong_pattern(w: &mut World) {
    let id = new_name(w);
    w.pool(&id, 1, 1);
    let node = w.nodes(&id)[0];
    let stored = StoredJob { patterns: vec!["{.}.png".to_owned()], ..StoredJob::default() };
    let job = w.job_with(JobSpec { stored: Some(Box::new(stored)), ..job_spec(&id, &id) });

    for name in ["a", "b"] {
        let failure = FailureInfo::user("FileUploadMiscError", format!("`{name}.png` is missing"))
            .with("FilePattern", format!("{name}.png"));
        let task = w.task(&id, name);
        let attempt = w.run(node, task);
        w.end(
            node,
            attempt,
            AttemptOutcome::Exited { exit_code: 0, upload: Some(Box::new(failure)) },
        );
    }
    assert_eq!(w.cluster.failure_groups(job).count(), if is_raised(w) { 1 } else { 2 });
}

fn with_project(mount: ProjectMount) -> StoredJob {
    let folder = SentTree { path: "/home/ana/project".to_owned(), id: "ab".repeat(32) };
    let snapshot = Snapshot { folder, ..Snapshot::default() };
    let project = Project { snapshot, mount, digest: Digest(1) };
    StoredJob { project: Some(Box::new(project)), ..StoredJob::default() }
}
