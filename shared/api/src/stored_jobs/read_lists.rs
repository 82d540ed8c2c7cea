//! How a client gets the lists of what a stage's tasks have read, and saves its verdict on them.
//! Only the client can compare them, because only it has the files. Since cluster version 19.

use super::local_facts::StageOrigin;
use super::pruning::ObsoleteFile;
use super::recipe::StageId;
use lote_types::model::files::result_stamp::{Digest, ListId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The most parts that one [`PartsRequest`] may name.
pub const PARTS_MAX: usize = 5_000;

/// The lists of one of the caller's stages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StageLists {
    /// The lists that results name, each with the number of tasks whose newest run has it. The
    /// number is 0 for older runs, and for results that are set aside.
    pub used: BTreeMap<ListId, u64>,
    pub check: Option<SavedCheck>,
    /// The caller's private container of lists. It exists once a job has been submitted.
    pub container: String,
    /// The name of the blob in which the client saves its [`SavedCheck`], as JSON.
    pub check_name: String,
    /// The blobs of that container that no result needs any more.
    pub unused: Vec<ObsoleteFile>,
    /// These two are as in [`ListTarget`](lote_types::model::files::result_stamp::ListTarget).
    pub salt: Digest,
    pub site: Digest,
}

/// The last verdict on a stage's lists. It is a stored format, so new members need defaults.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SavedCheck {
    pub outdated: BTreeSet<ListId>,
    /// Where the lists were compared. With this and the next members, a later stage can do so too.
    pub origin: Option<StageOrigin>,
    /// The folders of `--with`.
    pub roots: Vec<String>,
    /// The paths of `--ignore`.
    pub ignored: Vec<String>,
}

/// The answer has the first of these parts in Base64, and at least one. A lost part is `null`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PartsRequest {
    pub stage: StageId,
    pub parts: Vec<Digest>,
}
