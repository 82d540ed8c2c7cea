//! The labels by which terminals and the console call jobs, such as `@3 align`.

use crate::state::cluster::Cluster;
use crate::state::records::JobRecord;
use lote_types::model::JobLabel;

impl Cluster {
    /// The label of a job that every user of its account may see. It has the job's name only if
    /// the id or `squeue` shows that name anyway.
    pub fn job_label(&self, job: &JobRecord) -> JobLabel {
        let job = self.listed_job(job);
        let id = job.id.as_str();
        let is_public =
            |name: &&str| job.spec.slurm_options().is_some() || JobLabel::is_generated_id(id, name);

        JobLabel::new(job.key.0, self.job_name(job.key).filter(is_public).unwrap_or(id))
    }

    /// The job in whose row of the queue `job` appears: the job that it retries, or else itself.
    pub fn listed_job<'a>(&'a self, job: &'a JobRecord) -> &'a JobRecord {
        if self.is_part_of_another(job) { self.job(job.first_run()).unwrap_or(job) } else { job }
    }
}

#[cfg(test)]
mod tests {
    use crate::state::testing::*;

    #[test]
    fn a_public_label_shows_only_a_name_that_the_id_shows() {
        let mut w = World::new();
        w.pool("p", 1, 1);

        for (id, name, shown) in [
            ("align-56afa406", Some("align"), Some("align")),
            ("fit", Some("secret"), Some("fit")),
            ("job-56afa406", None, None),
        ] {
            let mut spec = job_spec(id, "p");
            spec.display_name = name.map(str::to_owned);
            w.job_with(spec);
            assert_eq!(w.cluster.job_label(w.job_record(id)).name.as_deref(), shown);
        }
    }
}
