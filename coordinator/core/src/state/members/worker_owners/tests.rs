use super::*;
use crate::scheduling::explain_no_capacity;
use crate::state::query::WaitReason;
use crate::state::testing::*;
use crate::state::{Action, ReplacementMode, TokenClaim};
use lote_types::model::{Machine, Resources, TaskKey, USERS_LABEL};
use lote_types::spec::PoolSpec;

const SECRET_HASH: [u8; 32] = [7; 32];

/// Connects the worker `w`, which has these `--task-users`.
fn connect(w: &mut World, task_users: &str) -> HostKey {
    let host = w.host("w", 4);
    let has = Resources { cores: 4, memory_mib: 8_192, gpus: 0 };
    let mut capacity = capacity(4);
    capacity.labels.push(Machine { id: "w".to_owned(), has }.label());
    capacity.labels.push((USERS_LABEL.to_owned(), task_users.to_owned()));
    w.ok(host_joined("peer-w", "w", 1, capacity));
    host
}

/// Admits the worker `w` with a new token that names `owner`.
fn admit_for(w: &mut World, owner: WorkerOwner) -> Reply {
    let id = TokenId(w.log.len() as u64);
    let expires = w.now.plus_ms(3_600_000);
    let note = String::new();
    let token = OwnedToken { id, secret_hash: SECRET_HASH, expires, uses: 1, note, owner };
    w.ok(Action::OwnedTokenAdd { token: Box::new(token) });

    w.act(Action::MemberAdmit {
        token: Some(TokenClaim { token: id, secret_hash: SECRET_HASH }),
        admission: Box::new(worker("peer-w")),
        replacing: ReplacementMode::AtOnce,
    })
}

fn pool_of_machines() -> PoolSpec {
    PoolSpec { follows_machines: true, ..pool_spec("p", 0, 256) }
}

/// Gives the host a node, and returns whose tasks it then accepts.
fn served_owners(w: &mut World, host: HostKey) -> Vec<&'static str> {
    w.ok(Action::PoolAdd { spec: Box::new(pool_of_machines()) });
    let node = w.grant(w.pool_key("p"), host, true);
    w.ready(node);

    w.job("operator", "p");
    w.task("operator", "0");
    for user in ["ann", "bob"] {
        w.job_of(user, user, 1, Resources::default());
    }

    let mut served = Vec::new();
    for owner in ["operator", "ann", "bob"] {
        let task = w.task_named(owner, "0").key;
        if !w.assign(node, &[task]).is_empty() {
            served.push(owner);
        }
    }
    served
}

fn waits_for_its_owners_worker(w: &World, task: TaskKey) -> bool {
    matches!(w.cluster.explain_task(task), Some(WaitReason::OtherOwner { .. }))
}

#[test]
fn a_worker_serves_one_owner_unless_it_separates_users_and_its_token_names_none() {
    let ann = || Some(WorkerOwner::User("ann".to_owned()));
    for (task_users, owner, expected) in [
        ("people", None, &["operator", "ann", "bob"][..]),
        ("worker", None, &["operator"]),
        ("worker", ann(), &["ann"]),
        ("people", ann(), &["ann"]),
    ] {
        let mut w = World::new();
        if let Some(owner) = owner {
            admit_for(&mut w, owner).unwrap();
        }
        let host = connect(&mut w, task_users);

        assert_eq!(served_owners(&mut w, host), expected, "{task_users}");
        let bobs_task = w.task_named("bob", "0").key;
        assert_eq!(waits_for_its_owners_worker(&w, bobs_task), !expected.contains(&"bob"));
        assert_eq!(w.reload().worker_owner(host), w.cluster.worker_owner(host));
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }
}

#[test]
fn earlier_versions_replay_without_the_rule() {
    let mut w = World::unsaid();
    w.ok(Action::VersionRaise { to: ClusterVersion::V18, witnesses: Vec::new() });
    let host = connect(&mut w, "worker");
    assert_eq!(served_owners(&mut w, host), ["operator", "ann", "bob"]);
}

#[test]
fn a_team_gets_no_node_on_the_operators_worker_until_its_account_is_declared_own() {
    let mut w = World::new();
    assert!(!w.cluster.has_only_owned_workers());
    let host = connect(&mut w, "worker");
    assert!(w.cluster.has_only_owned_workers());

    let team = w.account("team");
    w.act_as(team, Action::PoolAdd { spec: Box::new(pool_spec("p", 1, 1)) }).unwrap();
    let pool = w.cluster.pool_by_id(team, &pool_id("p")).unwrap().clone();
    let grant =
        || Action::NodeGrant { pool: pool.key, host, node_id: "n".to_owned(), dedicated: true };
    assert_eq!(code(w.act(grant())), RefusalCode::Fenced);
    let reason = explain_no_capacity(&w.cluster, &pool).unwrap();
    assert!(reason.contains("lote account set team --own true"), "{reason}");

    w.act_as(team, Action::OwnAccountSet { is_own: true }).unwrap();
    w.ok(grant());
    assert!(w.reload().serves(host, team, None));
    assert!(!w.cluster.serves(host, team, Some(&Owner::named("ann"))));

    w.act_as(team, Action::OwnAccountSet { is_own: false }).unwrap();
    assert!(!w.reload().serves_account(host, team));
    assert_eq!(w.reload().digest(), w.cluster.digest());
}

#[test]
fn a_teams_worker_serves_neither_the_operator_nor_users() {
    let mut w = World::new();
    let team = w.account("team");
    admit_for(&mut w, WorkerOwner::Account(team)).unwrap();
    let host = connect(&mut w, "worker");

    assert!(w.cluster.serves(host, team, None));
    assert!(!w.cluster.serves(host, team, Some(&Owner::named("ann"))));
    assert!(!w.cluster.serves(host, ACCOUNT, None));
}

#[test]
fn a_member_keeps_its_owner_until_it_is_removed() {
    let mut w = World::new();
    let user = |name: &str| WorkerOwner::User(name.to_owned());
    admit_for(&mut w, user("ann")).unwrap();
    let host = connect(&mut w, "worker");

    let namesake = Owner { later_id: Some(1_002), ..Owner::named("ann") };
    assert!(!w.cluster.serves(host, ACCOUNT, Some(&namesake)));
    assert!(admit_for(&mut w, user("bob")).is_err());

    w.ok(Action::MemberRemove { peer: "peer-w".to_owned() });
    admit_for(&mut w, user("bob")).unwrap();
    assert_eq!(w.reload().worker_owner(host), Some(&user("bob")));
}
