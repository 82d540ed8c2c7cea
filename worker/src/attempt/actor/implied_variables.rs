//! Corrects the variables that a personal queue has copied from the submitter, where they do not
//! fit the task: on another machine, as another user, or in a node's own system.

use super::{AttemptActor, AttemptSubject};
use crate::attempt::environment::{EnvironmentSources, default_path};
use crate::users::output_files::as_user;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

impl AttemptActor {
    /// Returns the blocking check of the folder, if the task needs one.
    pub(super) fn check_implied_home(&self) -> Option<impl FnOnce() + Send + use<>> {
        let AttemptSubject::Task(work) = &self.subject else { return None };
        if !work.launch.spec.implied_variables.home {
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

    /// A system has other users than the submitter's machine, and its programs may be elsewhere.
    pub(super) fn adapt_variables_to_system(
        &self,
        variables: &mut BTreeMap<String, String>,
        sources: &EnvironmentSources<'_>,
    ) {
        let (AttemptSubject::Task(work), Some(_)) = (&self.subject, self.system()) else { return };
        let implied = work.launch.spec.implied_variables;

        for (name, is_implied) in [("USER", implied.user), ("LOGNAME", implied.logname)] {
            if is_implied {
                variables.insert(name.to_owned(), self.user_name().to_owned());
            }
        }
        if implied.path
            && let Some(path) = variables.get_mut("PATH")
        {
            *path = format!("{path}:{}", default_path(sources));
        }
    }

    pub(super) fn replace_missing_home(&self, variables: &mut BTreeMap<String, String>) {
        if self.lacks_home.get() == Some(&true) {
            let working_dir = self.visible_path(self.directories.working());
            variables.insert("HOME".to_owned(), working_dir.to_string_lossy().into_owned());
        }
    }
}
