//! Corrects the variables that a personal queue has copied from the submitter, where they do not
//! fit the task: on another machine, as another user, or in a node's own system.

use super::{AttemptActor, AttemptPlan, AttemptSubject};
use crate::attempt::environment::{EnvironmentSources, default_path};
use crate::users::output_files::as_user;
use std::collections::BTreeMap;
use std::path::Path;

impl AttemptPlan {
    /// Whether the task cannot enter the `HOME` that it has from its submitter. Blocks.
    pub(super) fn lacks_home(&self) -> bool {
        let AttemptSubject::Task(work) = &self.subject else { return false };
        if !work.launch.spec.implied_variables.home {
            return false;
        }
        let Some(home) = self.given_environment(Some(&work.launch.spec)).remove("HOME") else {
            return false;
        };

        // Looking up `.` takes the same rights as entering the folder.
        let inside = Path::new(&home).join(".");
        !self.sees_machine_files() || as_user(self.task_user(), || inside.metadata()).is_err()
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
}

impl AttemptActor {
    pub(super) fn replace_missing_home(&self, variables: &mut BTreeMap<String, String>) {
        if self.needs_other_home {
            let working_dir = self.plan.visible_path(self.plan.directories.working());
            variables.insert("HOME".to_owned(), working_dir.to_string_lossy().into_owned());
        }
    }
}
