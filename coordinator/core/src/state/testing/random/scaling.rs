//! Random actions that autoscale pools or remove single nodes.

use super::{OPTIONS, pick};
use crate::autoscale::Targets;
use crate::state::Cluster;
use crate::state::command::{Action, Precondition};
use crate::state::subjects::pools::scaling::{PoolCounts, ScalingChange, ScalingRun};
use crate::state::testing::ACCOUNT;
use lote_types::model::*;

/// A random autoscale action, such as setting a formula, removing it, or applying its result.
pub(super) fn action(
    cluster: &Cluster,
    pool: PoolId,
    condition: Precondition,
    b: u16,
    c: u16,
) -> Action {
    let counts = |active| PoolCounts { active, ..PoolCounts::default() };
    let key = cluster.pool_by_id(ACCOUNT, &pool).map_or(PoolKey(9), |pool| pool.key);
    match b / 2 % 8 {
        0 => Action::PoolAutoScale { pool, condition, change: None },
        1 | 2 => {
            let formula = (!c.is_multiple_of(4)).then(|| format!("x={c}"));
            let change =
                ScalingChange { formula, interval_ms: c.is_multiple_of(3).then_some(1_000) };
            Action::PoolAutoScale { pool, condition, change: Some(Box::new(change)) }
        }
        4 => Action::NodesRemove {
            nodes: cluster.nodes_of(key, None).step_by(2).map(|node| node.id.clone()).collect(),
            pool,
            condition,
            timeout: Span::from_secs(300),
            option: pick(&OPTIONS, b / 16),
        },
        3 => {
            Action::PoolsSampled { samples: vec![(key, counts(c.into())), (PoolKey(1), counts(1))] }
        }
        _ => Action::PoolScaled {
            pool: key,
            revision: cluster.pool_scaling(key).map_or(0, |scaling| scaling.revision),
            run: Box::new(ScalingRun { at: cluster.clock(), results: String::new(), error: None }),
            targets: Targets { dedicated: u32::from(c % 4), low_priority: u32::from(c / 4 % 2) },
            option: pick(&OPTIONS, b / 16),
        },
    }
}
