//! Which tasks run on remotes and temporary workers, and why the others wait.

use super::*;
use crate::scheduling::Forecast;
use crate::state::query::WaitReason;
use lote_types::spec::PoolRulesPatch;

const ONE_GPU: Resources = Resources { cores: 1, memory_mib: 0, gpus: 1 };

#[test]
fn a_job_runs_only_at_the_places_that_it_names() {
    for (remotes, on_desk, on_uni) in
        [("", 2, 0), ("uni", 0, 4), ("uni,local", 2, 4), ("other", 0, 0)]
    {
        let mut queue = Queue::new();
        let host = queue.start_allocation("1", Some(HOUR_MS));
        queue.submit(Job::new("j", remotes, cores(1)).tasks(10));
        queue.dispatch();

        let cluster = &queue.w.cluster;
        let running = |host| -> u32 {
            cluster.nodes_on_host(host).map(|node| cluster.node_load(node.key).running).sum()
        };
        assert_eq!((running(queue.desk), running(host)), (on_desk, on_uni), "{remotes}");
    }
}

#[test]
fn the_state_refuses_an_assignment_to_another_place() {
    let mut queue = Queue::new();
    queue.start_allocation("1", None);
    let local = queue.submit(Job::new("local", "", cores(1)));
    let remote = queue.submit(Job::new("remote", "uni", cores(1)));

    let nodes = queue.w.nodes("main");
    assert_eq!(queue.w.assign(nodes[1], &[local]), []);
    assert_eq!(queue.w.assign(nodes[0], &[remote]), []);
}

#[test]
fn no_task_spans_several_workers_of_a_remote() {
    let mut queue = Queue::new();
    queue.start_allocation("1", None);
    queue.start_allocation("2", None);

    let mut divisible = Job::new("divisible", "uni", cores(8));
    divisible.request().ranks =
        Some(Ranks { count: 8, machines_max: 2, is_memory_per_machine: false });
    queue.submit(divisible);
    queue.w.job_with(Job::new("wide", "uni", cores(1)).spec);
    let wide = queue.w.gang("wide", task_add("0"), 2);

    assert_eq!(queue.plan(1), []);
    assert_eq!(
        queue.why(wide),
        "needs several machines, but remote uni runs each task on a single machine"
    );
}

#[test]
fn remotes_get_nodes_only_in_the_default_pool_of_machines() {
    let mut queue = Queue::new();
    let make_default = |queue: &mut Queue, pool: &str| {
        let patch = Box::new(PoolRulesPatch { is_default: Some(true), ..Default::default() });
        queue.w.ok(Action::PoolRulesSet { pool: pool_id(pool), patch });
        queue.settle();
    };
    let pools_of = |queue: &Queue, host| -> Vec<PoolKey> {
        queue.w.cluster.nodes_on_host(host).map(|node| node.pool).collect()
    };

    queue.w.ok(Action::PoolAdd { spec: Box::new(pool_spec("sized", 10, 1)) });
    make_default(&mut queue, "sized");
    let remote = queue.start_allocation("1", None);
    let pod = queue.start_pod("pod", Some(HOUR_MS));
    assert_eq!([pools_of(&queue, remote), pools_of(&queue, pod)], [[queue.pool]; 2]);

    make_default(&mut queue, "main");
    let second = PoolSpec { follows_machines: true, ..pool_spec("second", 0, SLOTS_MAX) };
    queue.w.ok(Action::PoolAdd { spec: Box::new(second) });
    queue.settle();
    let both = [queue.pool, queue.w.pool_key("second")];
    assert_eq!(pools_of(&queue, remote), [queue.pool]);
    assert_eq!(pools_of(&queue, pod), both);

    // The earlier node stays, so that its tasks are not interrupted.
    make_default(&mut queue, "second");
    assert_eq!(pools_of(&queue, remote), both);

    let mut job = Job::new("j", "uni", cores(1));
    job.spec.pool = pool_id("sized");
    let task = queue.submit(job);
    assert!(queue.why(task).ends_with("but this job is in pool `sized`"), "{}", queue.why(task));
}

#[test]
fn a_remote_changes_nothing_for_a_local_job() {
    let mut queue = Queue::new();
    let gpu = queue.submit(Job::new("gpu", "", ONE_GPU));
    let mut growing = Job::new("growing", "", DESK);
    growing.request().memory_growth = 2;
    let growing = queue.submit(growing);
    queue.dispatch();
    let waiting = queue.submit(Job::new("waiting", "", cores(1)));

    let observe = |queue: &Queue| {
        let cluster = &queue.w.cluster;
        let grant = cluster.grant_of(growing, None);
        (queue.why(gpu), queue.why(waiting), grant, cluster.knows_gpu_types(queue.pool))
    };
    let before = observe(&queue);

    let mut capacity = temporary_machine("1", None);
    capacity.set_gpu_model(Some("A100"));
    queue.w.ok(admit("1", UNI_TOKEN));
    queue.connect("1", capacity);
    assert_eq!(observe(&queue), before);

    queue.w.ok(Action::HostLost { host: queue.desk });
    let reason = queue.w.cluster.explain_task(waiting);
    assert!(matches!(reason, Some(WaitReason::NoReadyNode { nodes: 1, .. })), "{reason:?}");
}

#[test]
fn jobs_that_wait_for_a_remote_take_neither_reservations_nor_prefetching_from_local_jobs() {
    let mut queue = Queue::new();
    queue.start_allocation("1", None);
    queue.start_allocation("2", None);
    queue.submit(Job::new("running", "uni", cores(4)).tasks(2));
    queue.dispatch();
    queue.submit(Job::new("first", "uni", cores(4)));
    queue.submit(Job::new("second", "uni", cores(4)));

    queue.submit(Job::new("sweep", "", cores(1)).tasks(4));
    queue.dispatch();
    let desk_node = queue.w.nodes("main")[0];
    let decisions = queue.plan(2);
    assert!(
        matches!(decisions[..], [DispatchDecision::Assign { node, .. }] if node == desk_node),
        "{decisions:?}"
    );

    let forecast = Forecast::compute(&queue.w.cluster, queue.w.now);
    assert!(forecast.is_reserved(queue.desk), "{forecast:?}");
}

#[test]
fn a_time_limit_must_end_before_the_worker_stops() {
    for remotes in ["uni", ""] {
        let mut queue = Queue::new();
        let host = match remotes {
            "" => queue.start_pod("1", Some(HOUR_MS)),
            _ => queue.start_allocation("1", Some(HOUR_MS)),
        };
        let too_long = queue.submit(Job::new("long", remotes, cores(3)).time_limit(59));
        let fitting = queue.submit(Job::new("short", remotes, cores(3)).time_limit(58));

        queue.dispatch();
        assert_eq!([queue.host_of(too_long), queue.host_of(fitting)], [None, Some(host)]);
        assert_eq!(Forecast::compute(&queue.w.cluster, queue.w.now).reservations(), []);

        let expected = match remotes {
            "" => WaitReason::WorkersEndTooSoon.to_string(),
            _ => "waiting for a worker of remote uni".to_owned(),
        };
        assert_eq!(queue.why(too_long), expected);
    }
}

#[test]
fn without_a_time_limit_only_successful_runs_count() {
    for (exit_code, starts_again) in [(0, false), (1, true)] {
        let mut queue = Queue::new();
        queue.start_allocation("1", Some(HOUR_MS));
        let first = queue.submit(Job::new("j", "uni", ONE_GPU).tasks(2));
        let second = queue.w.task_named("j", "1").key;

        queue.dispatch();
        queue.pass_ms(40 * MINUTE_MS);
        queue.end(first, exited(exit_code));
        queue.dispatch();
        assert_eq!(queue.host_of(second).is_some(), starts_again, "exit code {exit_code}");
    }
}

#[test]
fn a_job_with_a_long_failure_is_not_passed_over_with_one_that_is_too_long() {
    let mut queue = Queue::new();
    let host = queue.start_allocation("1", Some(HOUR_MS));
    let succeeding = queue.submit(Job::new("succeeding", "uni", cores(2)));
    let failing = queue.submit(Job::new("failing", "uni", cores(2)));
    queue.dispatch();
    let too_long = queue.w.task("succeeding", "1");
    let fitting = queue.w.task("failing", "1");

    queue.pass_ms(35 * MINUTE_MS);
    queue.end(succeeding, exited(0));
    queue.pass_ms(MINUTE_MS);
    queue.end(failing, exited(1));
    queue.dispatch();
    assert_eq!([queue.host_of(too_long), queue.host_of(fitting)], [None, Some(host)]);
}

#[test]
fn a_run_that_filled_one_allocation_does_not_block_the_next() {
    let mut queue = Queue::new();
    queue.change_uni(RemoteChange::SetTimeLimit(Some(HOUR_MS)));
    queue.start_allocation("1", Some(HOUR_MS));
    let first = queue.submit(Job::new("j", "uni", ONE_GPU).tasks(2));
    queue.dispatch();
    queue.pass_ms(58 * MINUTE_MS);
    queue.end(first, exited(0));
    assert_eq!(queue.w.cluster.remote_demand(&uni()).len(), 1);

    let next = queue.start_allocation("2", Some(HOUR_MS - 10_000));
    queue.dispatch();
    assert_eq!(queue.host_of(queue.w.task_named("j", "1").key), Some(next));
}

#[test]
fn a_stopping_worker_gets_no_task() {
    let mut queue = Queue::new();
    queue.start_allocation("1", Some(HOUR_MS));
    queue.pass_ms(58 * MINUTE_MS);
    queue.submit(Job::new("j", "uni", cores(1)));
    assert_eq!(queue.plan(1), []);
}

#[test]
fn a_task_preempts_only_where_it_could_end_in_time() {
    for (remotes, minutes, preempts) in [("uni", 10, true), ("uni", 50, false), ("", 10, false)] {
        let mut queue = Queue::new();
        queue.start_allocation("1", Some(HOUR_MS));
        let mut victim = Job::new("victim", "uni", ONE_GPU);
        victim.request().is_preemptible = true;
        queue.submit(victim);
        queue.dispatch();
        queue.pass_ms(30 * MINUTE_MS);

        let mut urgent = Job::new("urgent", remotes, ONE_GPU).time_limit(minutes);
        urgent.spec.priority = 10;
        queue.submit(urgent);
        let decisions = queue.plan(1);
        assert_eq!(!decisions.is_empty(), preempts, "{remotes}, {minutes}: {decisions:?}");
    }
}

#[test]
fn a_waiting_task_says_what_its_remotes_lack() {
    let mut queue = Queue::new();
    queue.change_uni(RemoteChange::SetTimeLimit(Some(HOUR_MS)));
    let mut capacity = temporary_machine("1", None);
    capacity.set_gpu_model(Some("V100"));
    queue.w.ok(admit("1", UNI_TOKEN));
    let host = queue.connect("1", capacity);
    queue.w.ok(Action::HostLeft { host });

    let mut typed = Job::new("typed", "uni", ONE_GPU);
    typed.request().gpu_type = Some("a100".to_owned());
    for (job, expected, needs_a_change) in [
        (Job::new("a", "uni", ONE_GPU), "waiting for a worker of remote uni", false),
        (Job::new("b", "gone,uni,local", ONE_GPU), "waiting for a worker of remote uni", false),
        (Job::new("c", "gone", ONE_GPU), "there is no remote gone", true),
        (
            Job::new("d", "uni", cores(8)),
            "needs 8 cores, but a worker of remote uni has 4 cores",
            true,
        ),
        (Job::new("e", "uni", cores(1)).time_limit(58), "its time limit is 58", true),
        (Job::new("f", "uni,local", cores(8)), "needs 8 cores; the largest machine", true),
        (Job::new("g", "uni,local", cores(1)), "a machine has room for it", false),
        (typed, "needs GPUs of type `a100`, but remote uni has type `V100`", true),
    ] {
        let task = queue.submit(job);
        let reason = queue.w.cluster.explain_task(task).unwrap();
        assert!(reason.to_string().starts_with(expected), "{reason}");
        assert_eq!(reason.needs_a_change(), needs_a_change, "{reason}");
    }
}
