//! Replaces the `HOME` that a personal queue has copied from the submitter, if the task cannot enter
//! that folder: on another machine, as another user, or in a node's own system.

use super::{AttemptActor, AttemptSubject};
use crate::users::output_files::as_user;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

impl AttemptActor {
    /// Returns the blocking check of the folder, if the task needs one.
    pub(super) fn check_implied_home(&self) -> Option<impl FnOnce() + Send + use<>> {
        let AttemptSubject::Task(work) = &self.subject else { return None };
        if !work.launch.spec.has_implied_home {
            return None;
        }

        // Looking up `.` takes the same rights as entering the folder.
        let inside = Path::new(self.environment().get("HOME")?).join(".");
        let sees_machine_files = self.sees_machine_files();
        let user = self.user.clone().ok().flatten();
        let lacks_home = Arc::clone(&self.lacks_home);
        Some(move || {
            lacks_home.get_or_init(|| {
                !sees_machine_files || as_user(user.as_ref(), || inside.metadata()).is_err()
            });
        })
    }

    pub(super) fn replace_missing_home(&self, variables: &mut BTreeMap<String, String>) {
        if self.lacks_home.get() == Some(&true) {
            let working_dir = self.visible_path(self.directories.working());
            variables.insert("HOME".to_owned(), working_dir.to_string_lossy().into_owned());
        }
    }
}
