//! The options that a personal queue keeps from one start to the next: `--cores`, `--gpus`,
//! `--tasks-per-gpu` and `--node-image`.
//!
//! They only say what the queue offers to its own pools. An option that opens anything, such as
//! `--allow-join`, is never remembered. Neither is a value from a variable or a settings file,
//! because removing it there would then have no effect.

use crate::embedded::locked_data_dir::LockedDataDir;
use crate::embedded::up_settings::{
    ALL, TASKS_PER_GPU_VARIABLE, UpArguments, UpSettings, parse_count_or_all,
};
use crate::membership::saved_membership;
use crate::servers::shared_options::NODE_IMAGE_VARIABLE;
use lote_client::local_cluster::personal_queue;
use lote_terminal::note;
use lote_types::model::pools::node_system::{NO_IMAGES, NodeImage};
use lote_worker::machine::{VisibleGpuLists, unless_in_task};
use serde::{Deserialize, Serialize};
use std::path::Path;

pub(crate) const OPTIONS_FILE: &str = "options.json";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RememberedOptions {
    pub cores: Option<u32>,
    pub gpus: Option<ChosenGpus>,
    pub tasks_per_gpu: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_images: Option<Vec<String>>,
}

/// The value of `--gpus`, with the variables that chose the cards at that start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChosenGpus {
    pub count: u32,
    pub lists: VisibleGpuLists,
}

impl RememberedOptions {
    /// Only a personal queue remembers anything.
    pub fn read(data_dir: &Path) -> anyhow::Result<RememberedOptions> {
        if !personal_queue::is_personal(data_dir) {
            return Ok(RememberedOptions::default());
        }
        Ok(saved_membership::read(data_dir, OPTIONS_FILE)?.unwrap_or_default())
    }

    /// The options that are on the command line.
    pub fn typed(arguments: &UpArguments) -> RememberedOptions {
        let unless_from = |variable: Option<&str>, value: Option<u32>| {
            let text = variable.and_then(|variable| std::env::var(variable).ok());
            let from_variable = text.and_then(|text| parse_count_or_all(&text).ok());
            value.filter(|value| Some(*value) != from_variable)
        };

        let images = &arguments.node_image;
        let are_images_typed =
            !images.is_empty() && std::env::var(NODE_IMAGE_VARIABLE) != Ok(images.join(","));

        let gpus = unless_from(unless_in_task("LOTE_GPUS"), arguments.gpus);
        RememberedOptions {
            cores: unless_from(unless_in_task("LOTE_CORES"), arguments.cores),
            gpus: gpus
                .map(|count| ChosenGpus { count, lists: VisibleGpuLists::from_environment() }),
            tasks_per_gpu: unless_from(Some(TASKS_PER_GPU_VARIABLE), arguments.tasks_per_gpu),
            node_images: are_images_typed.then(|| images.clone()),
        }
    }

    /// Adds the `typed` options to those of a personal queue, and says which are in effect. Call it
    /// after the start, so that a value with which the queue cannot start is not remembered.
    pub fn update(
        folder: &LockedDataDir,
        typed: RememberedOptions,
        settings: &UpSettings,
    ) -> anyhow::Result<()> {
        if !personal_queue::is_personal(folder.path()) {
            return Ok(());
        }

        let earlier = RememberedOptions::read(folder.path())?;
        let current = earlier.clone().overridden_by(typed);
        if current != earlier {
            saved_membership::write(folder, OPTIONS_FILE, &current)?;
        }

        for note in current.notes(settings) {
            note!("{note}");
        }
        Ok(())
    }

    /// A typed option that has its default value removes the remembered one.
    fn overridden_by(self, typed: RememberedOptions) -> RememberedOptions {
        RememberedOptions {
            cores: typed.cores.or(self.cores).filter(|cores| *cores != ALL),
            gpus: typed.gpus.or(self.gpus).filter(|gpus| gpus.count != ALL),
            tasks_per_gpu: typed.tasks_per_gpu.or(self.tasks_per_gpu).filter(|tasks| *tasks > 1),
            node_images: typed
                .node_images
                .or(self.node_images)
                .filter(|images| *images != [NO_IMAGES]),
        }
    }

    /// Describes each option, unless a variable or the settings file overrides it at this start.
    fn notes(&self, settings: &UpSettings) -> Vec<String> {
        let mut options = Vec::new();
        if self.cores == Some(settings.cores) {
            options.push((format!("--cores {}", settings.cores), "--cores all"));
        }

        if let Some(ChosenGpus { count, lists }) = &self.gpus
            && (Some(*count), lists) == (settings.gpus, &settings.gpu_lists)
        {
            let mut words = vec![format!("--gpus {count}")];
            words.extend(lists.assignments());
            options.push((words.join(" with "), "--gpus all"));
        }

        if self.tasks_per_gpu == Some(settings.tasks_per_gpu) {
            let option = format!("--tasks-per-gpu {}", settings.tasks_per_gpu);
            options.push((option, "--tasks-per-gpu 1"));
        }

        if let Some(values) = &self.node_images
            && NodeImage::parse_list(values).is_ok_and(|images| images == settings.node_images)
        {
            options.push((format!("--node-image '{}'", values.join(",")), "--node-image none"));
        }

        let note = |(option, reset)| {
            format!(
                "this queue remembers {option}; to reset that option, start the queue with \
                 `{reset}`"
            )
        };
        options.into_iter().map(note).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(cores: Option<u32>, gpus: Option<u32>, tasks: Option<u32>) -> RememberedOptions {
        let gpus = gpus.map(|count| ChosenGpus { count, lists: VisibleGpuLists::default() });
        RememberedOptions { cores, gpus, tasks_per_gpu: tasks, node_images: None }
    }

    #[test]
    fn a_typed_option_replaces_or_removes_only_itself() {
        for (typed, expected) in [
            (options(None, None, None), options(Some(6), Some(1), Some(3))),
            (options(Some(4), Some(0), None), options(Some(4), Some(0), Some(3))),
            (options(Some(ALL), None, Some(1)), options(None, Some(1), None)),
            (options(None, Some(ALL), None), options(Some(6), None, Some(3))),
        ] {
            assert_eq!(options(Some(6), Some(1), Some(3)).overridden_by(typed), expected);
        }
    }
}
