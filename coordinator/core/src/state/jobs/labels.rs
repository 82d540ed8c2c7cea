//! The labels by which terminals and the console call jobs, such as `@3 align`.

use crate::state::cluster::Cluster;
use crate::state::records::JobRecord;
use lote_types::model::JobLabel;

impl Cluster {
    /// The label of a job that every user of its account may see. It shows no more of the job's
    /// name than the id or `squeue` does.
    pub fn job_label(&self, job: &JobRecord) -> JobLabel {
        let job = self.listed_job(job);
        let id = job.id.as_str();
        let name = match self.job_name(job.key).filter(|name| *name != id) {
            Some(name) if job.spec.slurm_options().is_some() => name,
            Some(_) => JobLabel::generated_stem(id).unwrap_or(id),
            None => id,
        };

        JobLabel::new(job.key.0, name)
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
            ("a-b-56afa406", Some("a/b"), Some("a-b")),
            ("run-20261230", None, Some("run-20261230")),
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
