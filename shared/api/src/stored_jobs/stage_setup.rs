//! What a client has to know about a stage before it sends any file.

use super::local_facts::{Locale, StageOrigin};
use super::recipe::StageId;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SetupRequest {
    pub stage: StageId,
    /// Without this, the request changes nothing.
    pub creates_mirror: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StageSetup {
    /// The caller's private container for copies of the stage's local inputs.
    pub mirror: String,
    /// The number of its files, including lost ones.
    pub mirrored_files: u64,
    /// The place to which the job's name belongs.
    pub origin: Option<StageOrigin>,
    /// The locale that the stage's tasks have inherited.
    pub locale: Option<Locale>,
    /// Always true. The commands of version 19 observe no task without it.
    pub can_observe: bool,
    /// Whether the stage exists, and its last submission was not observed.
    pub was_unobserved: bool,
}
