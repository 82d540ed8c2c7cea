//! Specs: the pools, jobs, schedules and tasks as users submit them
//! (`docs/development/decisions/0029-one-shape.md`).
//!
//! The same spec type is used in the request, on disk and on the host. Inside bincode a spec is
//! JSON text, so fields can be added: a new field with
//! `#[serde(default, skip_serializing_if = "is_default")]` does not change the bytes of specs that
//! do not use it. The fixed formats of older releases are in [`crate::stored_formats`].

/// Implements `Serialize` and `Deserialize` for a type that derives them with
/// `#[serde(remote = "Self")]`. The type becomes an object in JSON, and a JSON string in bincode,
/// because bincode has no field names and so cannot omit a field.
///
/// From cluster version 20 on, every new row, command and message uses this. The calling crate must
/// depend on `serde` and `serde_json`.
#[macro_export]
macro_rules! stored_as_text {
    ($spec:ident) => {
        impl $spec {
            // The two JSON conversions are not generic, so they compile here, at the opt-level of
            // the type's crate, not in every caller.
            fn to_text(&self) -> serde_json::Result<String> {
                serde_json::to_string(self)
            }

            fn from_text(text: &str) -> serde_json::Result<$spec> {
                serde_json::from_str(text)
            }
        }

        impl serde::Serialize for $spec {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    return $spec::serialize(self, serializer);
                }
                serializer.serialize_str(&self.to_text().map_err(serde::ser::Error::custom)?)
            }
        }

        impl<'de> serde::Deserialize<'de> for $spec {
            fn deserialize<D: serde::Deserializer<'de>>(
                deserializer: D,
            ) -> Result<$spec, D::Error> {
                if deserializer.is_human_readable() {
                    return $spec::deserialize(deserializer);
                }
                let text = <String as serde::Deserialize>::deserialize(deserializer)?;
                $spec::from_text(&text).map_err(serde::de::Error::custom)
            }
        }
    };
}

pub mod folder_snapshot;
mod job;
mod patch;
mod pool;
pub mod process;
pub mod properties;
mod schedule;
pub mod slurm;
mod start_conditions;
pub mod stored_job;
pub mod table_row;
mod task;

pub use job::{
    AutoPool, FailureLimit, GrantedStore, JobSpec, ManagerTask, PoolLifetime, PreparationTask,
    ReleaseTask, StoredDescription,
};
pub use patch::{JobPatch, PoolPatch, PoolRulesPatch, SchedulePatch};
pub use pool::{AutoScale, PoolSpec, StartTask};
pub use properties::{JobProperties, PoolProperties};
pub use schedule::ScheduleSpec;
pub use start_conditions::{
    ClusterHold, DependencyEvent, DependencyTarget, IfNever, JobDependency, StartChange,
    StartConditions, UserHold,
};
pub use task::{MultiInstance, TaskSpec};

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
pub(crate) mod tests;
