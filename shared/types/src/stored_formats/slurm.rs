//! The options of a job from Slurm's commands as release 8974e15 stores them: JSON text in the
//! job's metadata.

use crate::model::MetadataItem;
use crate::spec::slurm::SlurmJobOptions;
use crate::spec::{JobPatch, JobSpec};
use std::borrow::Cow;

/// The name of the metadata item.
pub const METADATA: &str = "slurm";

pub fn metadata_item(options: &SlurmJobOptions) -> MetadataItem {
    MetadataItem {
        name: METADATA.to_owned(),
        value: serde_json::to_string(options).unwrap_or_default(),
    }
}

impl JobSpec {
    fn options_in_metadata(&self) -> Option<SlurmJobOptions> {
        serde_json::from_str(&self.metadata.iter().find(|item| item.name == METADATA)?.value).ok()
    }

    /// The options of a job from Slurm's commands, whichever build stored them.
    pub fn slurm_options(&self) -> Option<Cow<'_, SlurmJobOptions>> {
        match (self.slurm.as_deref(), self.options_in_metadata()) {
            // Take these three fields from the metadata, where `scontrol update` of release 8974e15
            // writes them for any job.
            (Some(own), Some(SlurmJobOptions { comment, account, qos, .. })) => {
                Some(Cow::Owned(SlurmJobOptions { comment, account, qos, ..own.clone() }))
            }
            (own, stored) => own.map(Cow::Borrowed).or(stored.map(Cow::Owned)),
        }
    }

    /// The patch that replaces the job's options, in the place from which
    /// [`JobSpec::slurm_options`] reads them.
    pub fn patch_of_order(&self, options: SlurmJobOptions) -> JobPatch {
        if self.slurm.is_some() && self.options_in_metadata().is_none() {
            return JobPatch { slurm: Some(Box::new(options)), ..JobPatch::default() };
        }

        let other_items = self.metadata.iter().filter(|item| item.name != METADATA).cloned();
        JobPatch {
            metadata: Some(other_items.chain([metadata_item(&options)]).collect()),
            ..JobPatch::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{JobId, PoolId};

    #[test]
    fn options_are_read_and_changed_in_either_form() {
        let options = SlurmJobOptions { user: "anna".to_owned(), ..SlurmJobOptions::default() };
        let commented = |comment: &str| SlurmJobOptions {
            comment: Some(comment.to_owned()),
            ..options.clone()
        };
        let plain = JobSpec::new(JobId::new("j").unwrap(), PoolId::new("p").unwrap());
        let new = JobSpec { slurm: Some(Box::new(options.clone())), ..plain.clone() };
        let released = JobSpec { metadata: vec![metadata_item(&options)], ..plain.clone() };
        let both = JobSpec { metadata: vec![metadata_item(&commented("old"))], ..new.clone() };
        assert_eq!(plain.slurm_options(), None);
        assert_eq!((&released.slurm, released.slurm_options().as_deref()), (&None, Some(&options)));
        assert_eq!(both.slurm_options().as_deref(), Some(&commented("old")));
        for spec in [plain, new, released, both] {
            let changed = spec.patched(&spec.patch_of_order(commented("new"))).unwrap();
            assert_eq!(changed.slurm_options().as_deref(), Some(&commented("new")));
        }
    }
}
