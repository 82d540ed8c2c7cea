//! Pools and their patches in the format of the older releases.

use super::task::StartTask;
use crate::model::{
    ExtraProperties, FillType, JobOrder, MetadataItem, PackageReference, PoolId, Registry, Span,
};
use crate::spec::{self, PoolProperties};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolSpec {
    pub id: PoolId,
    pub vm_size: String,
    pub target_dedicated: u32,
    pub target_low_priority: u32,
    pub resize_timeout: Span,
    pub task_slots_per_node: u16,
    pub fill_type: FillType,
    pub job_order: JobOrder,
    pub inter_node_communication: bool,
    pub image_servable: bool,
    pub cold: PoolCold,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolCold {
    display_name: Option<String>,
    start_task: Option<StartTask>,
    metadata: Vec<MetadataItem>,
    echo: PoolProperties,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PoolExtra {
    Packages(Vec<PackageReference>),
    Registries(Vec<Registry>),
    AutoScale { formula: String, interval_ms: u64 },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolPatch {
    start_task: Option<Option<StartTask>>,
    metadata: Option<Vec<MetadataItem>>,
    display_name: Option<String>,
    vm_size: Option<String>,
    task_slots_per_node: Option<u16>,
    fill_type: Option<FillType>,
    job_order: Option<JobOrder>,
    inter_node_communication: Option<bool>,
    echo: Option<ExtraProperties>,
}

impl PoolSpec {
    /// Converts a pool spec to the old format: the base spec, and its additional fields in the
    /// order that the older releases use.
    pub fn split(pool: spec::PoolSpec) -> (PoolSpec, Vec<PoolExtra>) {
        let extras = [
            (!pool.packages.is_empty()).then_some(PoolExtra::Packages(pool.packages)),
            (!pool.registries.is_empty()).then_some(PoolExtra::Registries(pool.registries)),
            pool.auto_scale.map(|auto_scale| PoolExtra::AutoScale {
                formula: auto_scale.formula,
                interval_ms: auto_scale.interval_ms,
            }),
        ];

        let released = PoolSpec {
            id: pool.id,
            vm_size: pool.vm_size,
            target_dedicated: pool.target_dedicated,
            target_low_priority: pool.target_low_priority,
            resize_timeout: pool.resize_timeout,
            task_slots_per_node: pool.task_slots_per_node,
            fill_type: pool.fill_type,
            job_order: pool.job_order,
            inter_node_communication: pool.inter_node_communication,
            image_servable: pool.image_servable,
            cold: PoolCold {
                display_name: pool.display_name,
                start_task: pool.start_task.map(StartTask::from),
                metadata: pool.metadata,
                echo: pool.others,
            },
        };

        (released, extras.into_iter().flatten().collect())
    }

    pub fn join(self, extras: Vec<PoolExtra>) -> spec::PoolSpec {
        let mut pool = spec::PoolSpec {
            display_name: self.cold.display_name,
            target_dedicated: self.target_dedicated,
            target_low_priority: self.target_low_priority,
            resize_timeout: self.resize_timeout,
            task_slots_per_node: self.task_slots_per_node,
            fill_type: self.fill_type,
            job_order: self.job_order,
            inter_node_communication: self.inter_node_communication,
            image_servable: self.image_servable,
            start_task: self.cold.start_task.map(spec::StartTask::from),
            metadata: self.cold.metadata,
            others: self.cold.echo,
            ..spec::PoolSpec::new(self.id, self.vm_size)
        };

        for extra in extras {
            match extra {
                PoolExtra::Packages(packages) => pool.packages = packages,
                PoolExtra::Registries(registries) => pool.registries = registries,
                PoolExtra::AutoScale { formula, interval_ms } => {
                    pool.auto_scale = Some(spec::AutoScale { formula, interval_ms });
                }
            }
        }
        pool
    }
}

impl PoolPatch {
    pub fn split(patch: spec::PoolPatch) -> (PoolPatch, Option<Vec<PackageReference>>) {
        let released = PoolPatch {
            start_task: patch.start_task.map(|task| task.map(StartTask::from)),
            metadata: patch.metadata,
            display_name: patch.display_name,
            vm_size: patch.vm_size,
            task_slots_per_node: patch.task_slots_per_node,
            fill_type: patch.fill_type,
            job_order: patch.job_order,
            inter_node_communication: patch.inter_node_communication,
            echo: patch.others,
        };
        (released, patch.packages)
    }

    pub fn join(self, packages: Option<Vec<PackageReference>>) -> spec::PoolPatch {
        spec::PoolPatch {
            start_task: self.start_task.map(|task| task.map(spec::StartTask::from)),
            metadata: self.metadata,
            packages,
            display_name: self.display_name,
            vm_size: self.vm_size,
            task_slots_per_node: self.task_slots_per_node,
            fill_type: self.fill_type,
            job_order: self.job_order,
            inter_node_communication: self.inter_node_communication,
            others: self.echo,
        }
    }
}
