//! Tasks and their files in the format of the older releases.

use super::convert_all;
use crate::model::{
    self, ApplicationId, Container, ContainerSettings, EnvironmentSetting, ExtraProperties,
    OutputFile, PackageReference, PackageVersion, TaskId, UserIdentity,
};
use crate::spec;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskSpec {
    id: TaskId,
    display_name: Option<String>,
    command_line: String,
    resource_files: Vec<ResourceFile>,
    output_files: Vec<OutputFile>,
    environment: Vec<EnvironmentSetting>,
    user_identity: UserIdentity,
    affinity_id: String,
    echo: ExtraProperties,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskExtra {
    Token,
    Packages(Vec<PackageReference>),
    MultiInstance(Box<MultiInstance>),
    Container(Box<ContainerSettings>),
    ContainerWith(Box<Container>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MultiInstance {
    instances: u16,
    coordination_command: String,
    common_files: Vec<ResourceFile>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartTask {
    command_line: String,
    resource_files: Vec<ResourceFile>,
    environment: Vec<EnvironmentSetting>,
    user_identity: UserIdentity,
    max_retry_count: i32,
    wait_for_success: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ResourceFile {
    source: ResourceSource,
    file_path: String,
    file_mode: u32,
}

/// The source of a resource file. Where the old format has no list of extras, a task's container is
/// encoded as its last resource file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum ResourceSource {
    HttpUrl(String),
    ContainerUrl { url: String, prefix: String },
    AutoStorage { container: String, prefix: String },
    Package { application: ApplicationId, version: PackageVersion, url: String },
    NoPackage { reference: PackageReference, why: String },
    Container(Box<ContainerSettings>),
    ContainerWith(Box<Container>),
    Mount { share: String },
}

impl TaskSpec {
    /// Converts the spec of a task or job manager task to the old format: the base spec, and its
    /// additional fields in the old order.
    pub fn split(mut task: spec::TaskSpec) -> (TaskSpec, Vec<TaskExtra>) {
        let mut extras = Vec::new();
        extras.extend(task.has_token.then_some(TaskExtra::Token));
        if !task.packages.is_empty() {
            extras.push(TaskExtra::Packages(std::mem::take(&mut task.packages)));
        }

        extras.extend(task.container.take().map(|container| {
            if container.is_plain() {
                TaskExtra::Container(Box::new(container.settings))
            } else {
                TaskExtra::ContainerWith(container)
            }
        }));

        extras.extend(task.multi_instance.take().map(|settings| {
            let spec::MultiInstance { instances, coordination_command, common_files, .. } =
                *settings;
            let common_files = convert_all(common_files);
            TaskExtra::MultiInstance(Box::new(MultiInstance {
                instances,
                coordination_command,
                common_files,
            }))
        }));

        (task.into(), extras)
    }

    pub fn join(self, extras: Vec<TaskExtra>) -> spec::TaskSpec {
        let mut task = spec::TaskSpec::from(self);
        for extra in extras {
            match extra {
                TaskExtra::Token => task.has_token = true,
                TaskExtra::Packages(packages) => task.packages = packages,
                TaskExtra::Container(settings) => {
                    task.container = Some(Box::new((*settings).into()))
                }
                TaskExtra::ContainerWith(container) => task.container = Some(container),
                TaskExtra::MultiInstance(settings) => {
                    let MultiInstance { instances, coordination_command, common_files } = *settings;
                    let (common_files, _) = without_container(common_files);
                    let settings =
                        spec::MultiInstance { instances, coordination_command, common_files };
                    task.multi_instance = Some(Box::new(settings));
                }
            }
        }
        task
    }
}

/// Converts to the old format without extras, used for job preparation and release tasks and for
/// all tasks sent to hosts.
impl From<spec::TaskSpec> for TaskSpec {
    fn from(task: spec::TaskSpec) -> TaskSpec {
        TaskSpec {
            id: task.id,
            display_name: task.display_name,
            command_line: task.command_line,
            resource_files: with_container(task.resource_files, task.container),
            output_files: task.output_files,
            environment: task.environment,
            user_identity: task.user_identity,
            affinity_id: task.affinity_id,
            echo: task.others,
        }
    }
}

impl From<TaskSpec> for spec::TaskSpec {
    fn from(task: TaskSpec) -> spec::TaskSpec {
        let (resource_files, container) = without_container(task.resource_files);
        spec::TaskSpec {
            display_name: task.display_name,
            container,
            resource_files,
            output_files: task.output_files,
            environment: task.environment,
            user_identity: task.user_identity,
            affinity_id: task.affinity_id,
            others: task.echo,
            ..spec::TaskSpec::new(task.id, task.command_line)
        }
    }
}

impl From<spec::StartTask> for StartTask {
    fn from(task: spec::StartTask) -> StartTask {
        StartTask {
            command_line: task.command_line,
            resource_files: with_container(task.resource_files, task.container),
            environment: task.environment,
            user_identity: task.user_identity,
            max_retry_count: task.max_retry_count,
            wait_for_success: task.wait_for_success,
        }
    }
}

impl From<StartTask> for spec::StartTask {
    fn from(task: StartTask) -> spec::StartTask {
        let (resource_files, container) = without_container(task.resource_files);
        spec::StartTask {
            command_line: task.command_line,
            container,
            resource_files,
            environment: task.environment,
            user_identity: task.user_identity,
            has_shared_on_path: false,
            max_retry_count: task.max_retry_count,
            wait_for_success: task.wait_for_success,
            azure_route: None,
            system: None,
            system_obstacle: None,
        }
    }
}

impl From<model::ResourceFile> for ResourceFile {
    fn from(file: model::ResourceFile) -> ResourceFile {
        use model::ResourceSource as Today;
        let source = match file.source {
            Today::HttpUrl(url) => ResourceSource::HttpUrl(url),
            Today::ContainerUrl { url, prefix } => ResourceSource::ContainerUrl { url, prefix },
            Today::AutoStorage { container, prefix } => {
                ResourceSource::AutoStorage { container, prefix }
            }
            Today::Package { application, version, url } => {
                ResourceSource::Package { application, version, url }
            }
            Today::NoPackage { reference, why } => ResourceSource::NoPackage { reference, why },
            Today::Mount { share } => ResourceSource::Mount { share },
        };
        ResourceFile { source, file_path: file.file_path, file_mode: file.file_mode }
    }
}

fn with_container(
    files: Vec<model::ResourceFile>,
    container: Option<Box<Container>>,
) -> Vec<ResourceFile> {
    let mut files = convert_all(files);
    files.extend(container.map(|container| {
        let source = if container.is_plain() {
            ResourceSource::Container(Box::new(container.settings))
        } else {
            ResourceSource::ContainerWith(container)
        };
        ResourceFile {
            source,
            file_path: String::new(),
            file_mode: model::ResourceFile::DEFAULT_MODE,
        }
    }));
    files
}

fn without_container(
    files: Vec<ResourceFile>,
) -> (Vec<model::ResourceFile>, Option<Box<Container>>) {
    use model::ResourceSource as Today;
    let mut real_files = Vec::with_capacity(files.len());
    let mut task_container = None;

    for ResourceFile { source, file_path, file_mode } in files {
        let source = match source {
            ResourceSource::HttpUrl(url) => Today::HttpUrl(url),
            ResourceSource::ContainerUrl { url, prefix } => Today::ContainerUrl { url, prefix },
            ResourceSource::AutoStorage { container, prefix } => {
                Today::AutoStorage { container, prefix }
            }
            ResourceSource::Package { application, version, url } => {
                Today::Package { application, version, url }
            }
            ResourceSource::NoPackage { reference, why } => Today::NoPackage { reference, why },
            ResourceSource::Mount { share } => Today::Mount { share },
            ResourceSource::Container(settings) => {
                task_container = Some(Box::new(Container::from(*settings)));
                continue;
            }
            ResourceSource::ContainerWith(container) => {
                task_container = Some(container);
                continue;
            }
        };
        real_files.push(model::ResourceFile { source, file_path, file_mode });
    }

    (real_files, task_container)
}
