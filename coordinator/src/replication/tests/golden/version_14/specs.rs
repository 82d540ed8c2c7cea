//! The new members of the specs of pools and jobs.

use super::{is_raised, new_name};
use lote_core::state::testing::*;
use lote_core::state::{Action, Precondition};
use lote_types::model::node_system::SystemChoice;
use lote_types::model::pool::CONTAINERS_METADATA;
use lote_types::model::{MetadataItem, Owner};
use lote_types::spec::*;

const IDENTITY: &str = r#"{"identity":{"type":"UserAssigned"}}"#;
const NO_IDENTITY: &str = r#"{"identity":{"type":"None"}}"#;

/// Each new member is refused before the raise.
pub fn new_members(w: &mut World) {
    for spec in [
        PoolSpec { uses_azure_names: true, ..pool_spec("names", 0, 1) },
        PoolSpec { system: SystemChoice::IfOffered, ..pool_spec("system", 0, 1) },
    ] {
        assert_eq!(w.act(Action::PoolAdd { spec: Box::new(spec) }).is_ok(), is_raised(w));
    }

    let store = GrantedStore {
        container: "results".to_owned(),
        address: "http://head/lote/results".to_owned(),
        owner: Some(Owner::named("anna")),
    };
    for spec in [
        JobSpec { uses_azure_names: true, ..job_spec("names", "names") },
        JobSpec { store: Some(Box::new(store)), ..job_spec("store", "names") },
    ] {
        assert_eq!(w.act(Action::JobAdd { spec: Box::new(spec) }).is_ok(), is_raised(w));
    }
}

/// After the raise, a new identity opens the containers, unless its pool lists them.
pub fn pool_identity(w: &mut World) {
    let list = MetadataItem { name: CONTAINERS_METADATA.into(), value: "input".into() };

    for metadata in [Vec::new(), vec![list]] {
        let id = new_name(w);
        let opens = is_raised(w) && metadata.is_empty();
        w.pool_with(PoolSpec { others: IDENTITY.into(), metadata, ..pool_spec(&id, 0, 1) });
        assert_eq!(w.pool_record(&id).spec.identity_opens_containers, opens);

        for (identity, expected) in [(NO_IDENTITY, false), (IDENTITY, opens)] {
            w.ok(Action::PoolPatch {
                pool: pool_id(&id),
                condition: Precondition::default(),
                patch: Box::new(PoolPatch {
                    others: Some(identity.into()),
                    ..PoolPatch::default()
                }),
            });
            assert_eq!(w.pool_record(&id).spec.identity_opens_containers, expected);
        }
    }
}

/// A client sends an auto pool back without the new members, because it cannot read them.
pub fn auto_pool_patch(w: &mut World) {
    let plain = AutoPool {
        prefix: "auto".to_owned(),
        lifetime: PoolLifetime::Job,
        keep_alive: false,
        pool: pool_spec("auto", 0, 1),
    };
    let mut stored = plain.clone();
    stored.pool.uses_azure_names = true;
    stored.pool.system = SystemChoice::IfOffered;
    w.job_with(JobSpec { auto_pool: Some(Box::new(stored)), ..job_spec("auto", "auto") });

    let auto_pool = Some(Box::new(AutoPool { keep_alive: true, ..plain }));
    let patch = Box::new(JobPatch { auto_pool, ..JobPatch::default() });
    w.ok(Action::JobPatch { job: job_id("auto"), condition: Precondition::default(), patch });
}
