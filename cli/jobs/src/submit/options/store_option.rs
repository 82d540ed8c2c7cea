//! `--store`: results that outlive their node.

#[derive(Debug, Clone, Default, clap::Args)]
pub struct StoreArguments {
    /// When a task ends, store its matching files or folders in the cluster, e.g. `{.}.png`,
    /// `out/*.csv` or `tables/`; can be repeated. In a job with `lote:` paths, results keep their
    /// paths, and a task fails if it has none. Other jobs store them under `JOB/TASK/`. Unlike
    /// those, a job with `lote:` paths stores nothing after a failed command
    #[arg(long = "store", value_name = "PATTERN")]
    pub patterns: Vec<String>,
    /// Where --store puts the results; the container is created if necessary [default: JOB/ in the
    /// container `results`, or for a signed-in user in lote-results-ID, where ID is the user id]
    #[arg(long, value_name = "lote:CONTAINER[/FOLDER]")]
    pub store_in: Option<String>,
}

impl StoreArguments {
    pub fn is_empty(&self) -> bool {
        self.patterns.is_empty()
    }
}
