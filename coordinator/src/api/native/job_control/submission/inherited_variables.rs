//! Brings a submitter's [`InheritedVariables`] to the job's spec, and from there to its tasks.

use crate::engine::Engine;
use lote_api::job_control::submission::Submission;
use lote_core::state::ClusterVersion;
use lote_types::model::{EnvironmentSetting, JobKey, Person, UserIdentity};
use lote_types::spec::process::InheritedVariables;
use lote_types::spec::{JobSpec, TaskSpec};
use std::collections::BTreeSet;

/// Leaves each variable of a submission in one place: among the inherited ones, if the cluster can
/// store those.
pub(super) fn remove_duplicates(submission: &mut Submission, version: ClusterVersion) {
    let Submission { environment, process, .. } = submission;
    if version < ClusterVersion::V20 {
        process.inherited_variables.clear();
        return;
    }

    let inherited: BTreeSet<&String> =
        process.inherited_variables.iter().map(|variable| &variable.name).collect();
    environment.retain(|variable| !inherited.contains(&variable.name));
    process.functions.retain(|function| !inherited.contains(&function.name));
}

pub(super) fn for_job(
    submission: &Submission,
    person: Option<&Person>,
) -> Option<Box<InheritedVariables>> {
    let variables = submission.process.inherited_variables.clone();
    let user = person.map(|person| person.user);
    (!variables.is_empty()).then(|| Box::new(InheritedVariables { user, variables }))
}

/// Other tasks get these variables with those of their job. A worker distrusts those for a task
/// that runs as a person, because another user could have created the job.
pub(crate) fn add_to_vouched_task(engine: &Engine, job: JobKey, task: &mut TaskSpec) {
    let UserIdentity::Person(person) = &task.user_identity else { return };
    let variables = engine.read(|cluster| Some(vouched_by(&cluster.job(job)?.spec, person.user)));
    task.environment.splice(..0, variables.unwrap_or_default());
}

fn vouched_by(job: &JobSpec, user: u32) -> Vec<EnvironmentSetting> {
    let inherited = job.inherited_variables.iter().filter(|inherited| inherited.user == Some(user));
    let is_set_by_job = |name: &str| job.environment.iter().any(|own| own.name == name);
    let variables = inherited.flat_map(|inherited| &inherited.variables);
    variables.filter(|variable| !is_set_by_job(&variable.name)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::{JobId, PoolId};

    fn variables(names: &[&str]) -> Vec<EnvironmentSetting> {
        let setting = |name: &&str| EnvironmentSetting { name: (*name).into(), value: "1".into() };
        names.iter().map(setting).collect()
    }

    #[test]
    fn version_19_keeps_only_the_variables_that_it_always_had() {
        for (version, ordinary, inherited) in [
            (ClusterVersion::V19, &["TYPED", "BOTH"][..], &[][..]),
            (ClusterVersion::V20, &["TYPED"][..], &["BOTH", "NEW"][..]),
        ] {
            let environment = variables(&["TYPED", "BOTH"]);
            let mut submission = Submission { environment, ..Submission::default() };
            submission.process.inherited_variables = variables(&["BOTH", "NEW"]);

            remove_duplicates(&mut submission, version);

            assert_eq!(submission.environment, variables(ordinary));
            assert_eq!(submission.process.inherited_variables, variables(inherited));
        }
    }

    #[test]
    fn a_person_gets_only_the_variables_that_were_vouched_for() {
        let job_of = |user| JobSpec {
            environment: variables(&["LOTE_AFTER"]),
            inherited_variables: Some(Box::new(InheritedVariables {
                user,
                variables: variables(&["LOTE_AFTER", "SEED"]),
            })),
            ..JobSpec::new(JobId::new("j").unwrap(), PoolId::new("p").unwrap())
        };

        assert_eq!(vouched_by(&job_of(Some(1_001)), 1_001), variables(&["SEED"]));
        assert_eq!(vouched_by(&job_of(Some(1_002)), 1_001), []);
        assert_eq!(vouched_by(&job_of(None), 1_001), []);
    }
}
