//! Prepares application packages for a node (`files-and-storage.md` §8.2). Resolves the package
//! references of a pool and a task to current versions, and turns them into files to install and
//! environment variables that hold the install paths.

use crate::auth::rights::Right;
use crate::chunks::container_rights;
use lote_core::state::{ApplicationRecord, Cluster};
use lote_types::model::{
    EnvironmentSetting, JobKey, NodeKey, Owner, PackageReference, PackageVersion, ResourceFile,
    ResourceSource, package_directory,
};

/// A package reference, resolved against the current state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ResolvedPackage {
    reference: PackageReference,
    /// The package's version, and the container and blob that hold its zip file. The error says why
    /// the package is unavailable.
    package: Result<(PackageVersion, String, String), String>,
    /// The folder of the job's owner, for a user's package that the pool does not name. It is below
    /// the node's root. Other users cannot enter it, and the node empties it when its disk is low.
    private_folder: Option<String>,
}

/// Resolves the packages of the node's pool plus those of a task; `None` if the node is gone.
///
/// `person` is the user who owns the task's job. That user may use operators' packages and packages
/// that other users have shared.
pub(super) fn resolve(
    cluster: &Cluster,
    node: NodeKey,
    task_packages: &[PackageReference],
    person: Option<&Owner>,
) -> Option<Vec<ResolvedPackage>> {
    let record = cluster.node(node)?;
    let pool_packages = &cluster.pool(record.pool)?.spec.packages;
    let mut references: Vec<&PackageReference> = pool_packages.iter().collect();
    for reference in task_packages {
        if !references.contains(&reference) {
            references.push(reference);
        }
    }

    let resolved = references.into_iter().map(|reference| {
        let application = cluster.application(record.account, &reference.application);
        let may_use = |container: &str| {
            let container = cluster.blobs().container(record.account, container);
            container.map_or(true, |container| {
                let allows = |person| container_rights::allows(container, Right::Read, person);
                container.owner().is_none() || person.is_none_or(allows)
            })
        };
        let package = match find_package(application, reference) {
            Ok((_, container, _)) if task_packages.contains(reference) && !may_use(&container) => {
                Err("the package belongs to another person, who has not shared it".to_owned())
            }
            result => result,
        };

        let stored = package.as_ref().ok().and_then(|(_, container, _)| {
            cluster.blobs().container(record.account, container).ok()
        });
        let is_private = stored.is_some_and(|container| container.owner().is_some())
            && !pool_packages.contains(reference);
        let private_folder = match person {
            Some(person) if is_private => Some(format!("applications/.{}", person.tag())),
            _ => None,
        };

        ResolvedPackage { reference: reference.clone(), package, private_folder }
    });
    Some(resolved.collect())
}

fn find_package(
    application: Option<&ApplicationRecord>,
    reference: &PackageReference,
) -> Result<(PackageVersion, String, String), String> {
    let application = application.ok_or("the application no longer exists")?;
    match application.resolve_version(reference.version.as_ref()) {
        Some(package) => {
            Ok((package.version.clone(), package.container.clone(), package.blob.clone()))
        }
        None if reference.version.is_some() => {
            Err("the application no longer has this version".to_owned())
        }
        None => Err("the application no longer has a default version".to_owned()),
    }
}

pub(super) fn job_sets_variable(cluster: &Cluster, job: JobKey, name: &str) -> bool {
    let job = cluster.job(job);
    job.is_some_and(|job| job.spec.environment.iter().any(|setting| setting.name == name))
}

/// Prepends packages to the files of a task or start task, and sets their variables. `url` returns
/// the URL of a blob.
pub(super) fn add_to_task(
    packages: Vec<ResolvedPackage>,
    files: &mut Vec<ResourceFile>,
    environment: &mut Vec<EnvironmentSetting>,
    is_set_by_job: impl Fn(&str) -> bool,
    url: impl Fn(&str, &str) -> String,
) {
    let mut package_files = Vec::new();
    for ResolvedPackage { reference, package, private_folder } in packages {
        let application = reference.application.clone();
        let source = match package {
            Err(reason) => ResourceSource::NoPackage { reference, why: reason },
            Ok((version, container, blob)) => {
                let prefix =
                    private_folder.as_ref().map(|folder| format!("{folder}/")).unwrap_or_default();
                let directory = format!(
                    "$AZ_BATCH_NODE_ROOT_DIR/{prefix}{}",
                    package_directory(&application, &version)
                );
                for name in reference.variables() {
                    environment.retain(|setting| setting.name != name);
                    environment.push(EnvironmentSetting { name, value: directory.clone() });
                }

                // As on Azure, a default version also gets the names with its number.
                let exact = PackageReference { version: Some(version.clone()), ..reference };
                for name in exact.variables() {
                    let is_set = environment.iter().any(|setting| setting.name == name);
                    if !is_set && !is_set_by_job(&name) {
                        environment.push(EnvironmentSetting { name, value: directory.clone() });
                    }
                }
                ResourceSource::Package { application, version, url: url(&container, &blob) }
            }
        };

        package_files.push(ResourceFile {
            source,
            file_path: private_folder.unwrap_or_default(),
            file_mode: ResourceFile::DEFAULT_MODE,
        });
    }

    files.splice(0..0, package_files);
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::ApplicationId;

    #[test]
    fn a_default_version_gets_its_numbered_name_unless_that_is_set() {
        const NAME: &str = "AZ_BATCH_APP_PACKAGE_tool_1_2";
        let application = ApplicationId::new("tool").unwrap();
        let package = ResolvedPackage {
            reference: PackageReference { application, version: None },
            package: Ok((PackageVersion::new("1.2").unwrap(), String::new(), String::new())),
            private_folder: None,
        };
        let own = EnvironmentSetting { name: NAME.to_owned(), value: "own".to_owned() };

        for (mut environment, is_set_by_job, expected) in [
            (vec![], false, Some("$AZ_BATCH_NODE_ROOT_DIR/applications/tool/1.2")),
            (vec![own], false, Some("own")),
            (vec![], true, None),
        ] {
            let packages = vec![package.clone()];
            let url = |_: &str, _: &str| String::new();
            add_to_task(packages, &mut Vec::new(), &mut environment, |_| is_set_by_job, url);

            let found = environment.iter().rfind(|setting| setting.name == NAME);
            assert_eq!(found.map(|setting| setting.value.as_str()), expected);
        }
    }
}
