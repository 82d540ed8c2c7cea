//! Entry points to the option parsers for `tests/fuzz`.

use crate::commands::sbatch::{self, JobDraft};
use crate::commands::srun;
use crate::selection::JobSelection;
use lote_steps::placement::JobNode;
use lote_steps::request::StepRequest;

/// Reads the words as ids of jobs, and as the options of `sbatch` and of `srun`.
pub fn read_options(words: &[String]) {
    let _ = JobSelection::from_ids(words.iter().map(String::as_str));
    let options = sbatch::COMMAND
        .parse(words, true)
        .and_then(|invocation| sbatch::merge_options(&invocation, "", std::iter::empty()));
    let _ = options.and_then(|options| {
        JobDraft::from_directives(&options)?.size_on(1 + words.len() as u32 % 3)
    });

    let nodes: Vec<JobNode> =
        (1..=3).map(|n| JobNode { host: format!("n{n}"), cores: 2 * n, gpus: n }).collect();
    if let Ok(invocation) = srun::COMMAND.parse(&[words, &["program".to_owned()]].concat(), true)
        && let Ok(StepRequest { demand, .. }) =
            srun::request::parse_step_request(invocation, |_| None)
        && let Ok(shape) = demand.shape(&nodes)
    {
        let claims = shape.place(&nodes, &[]).unwrap_or_default();
        assert!(
            !shape.parts.is_empty()
                && shape.parts.iter().all(|part| (*part as usize) < claims.len())
        );
        for claim in &claims {
            let node = &nodes[claim.node];
            assert!(
                demand.gpus_of_task(node, claim, 5).iter().flatten().all(|gpu| *gpu < node.gpus)
            );
        }
    }
}
