//! Tests with seeded random workloads that the planner keeps the start times that it promises, and
//! that preemption comes to an end.

use super::lab::*;
use crate::scheduling::tests::Dice;
use crate::state::Action;
use crate::state::testing::ACCOUNT;
use lote_types::model::{JobKey, Resources, Timestamp};
use lote_types::spec::PoolRulesPatch;

const SEEDS: u64 = 60;
const PEOPLE: [&str; 3] = ["anna", "ben", "carl"];

fn random_job(dice: &mut Dice) -> Ask {
    let owner = PEOPLE[dice.below(3) as usize];
    let resources = Resources {
        memory_mib: dice.below(4) * 8_192,
        ..size(1 << dice.below(4), dice.below(6).saturating_sub(3) as u32)
    };
    let limit = 1 + dice.below(30);
    let ask = Ask::of(owner, resources)
        .limit(limit)
        .runs(1 + dice.below(limit))
        .tasks(1 + dice.below(5) as usize);
    match dice.below(10) {
        0 => ask.machines(2 + dice.below(2) as u16),
        1 => ask.exclusive(),
        2 => ask.preemptible(),
        _ => ask,
    }
}

/// Returns the first reservation's job, number of started tasks and promised start time. Returns
/// `None` unless the job is overdue and will still be the oldest overdue job in a minute.
fn promise(lab: &Lab) -> Option<(JobKey, usize, Timestamp)> {
    let forecast = lab.forecast();
    let first = forecast.reservations().first().filter(|first| first.is_overdue)?;
    let later = lab.w.now.plus_ms(MINUTE_MS);
    let overdue = PEOPLE
        .iter()
        .filter_map(|name| lab.w.cluster.overdue_job(ACCOUNT, &Some((*name).into()), later));
    overdue.min().filter(|(_, oldest)| *oldest == first.job)?;
    let job = lab.w.cluster.job(first.job)?.id.to_string();
    Some((first.job, lab.starts(&job).len(), first.start.expect("every task has a limit")))
}

/// Whether an overdue job has just started a task. It may have been first: an older job becomes
/// overdue when its owner's tasks end.
fn has_overdue_start(lab: &Lab) -> bool {
    PEOPLE.iter().any(|name| {
        lab.w.cluster.last_overdue_start(ACCOUNT, &Some((*name).into())) == Some(lab.w.now)
    })
}

#[test]
#[ignore = "slow: runs in CI"]
fn backfilling_never_delays_the_first_overdue_job_and_all_jobs_end() {
    let mut kept = 0;
    for seed in 0..SEEDS {
        let mut dice = Dice(seed);
        let mut lab = Lab::new(&[size(8, 0), size(8, 2), size(16, 4)]);
        lab.rules(PoolRulesPatch { overdue_s: Some(Some(1_200)), ..PoolRulesPatch::default() });
        let mut jobs = Vec::new();
        let mut shown = promise(&lab);
        while lab.minute() < 200 || lab.w.cluster.open_jobs().any(|job| job.counts.active > 0) {
            assert!(lab.minute() < 5_000, "seed {seed}: some job never starts");
            if lab.minute() < 200 && dice.below(4) == 0 {
                let ask = random_job(&mut dice);
                // Only two machines have GPUs.
                let machines = ask.machines.min(if ask.demand.resources.gpus > 0 { 2 } else { 3 });
                jobs.push(format!("j{}", jobs.len()));
                lab.add(&jobs[jobs.len() - 1], ask.machines(machines));
            }
            if dice.below(200) == 0 {
                lab.fail_over();
            }
            lab.pass(1);
            let now = promise(&lab);
            if let Some(((job, starts, before), (same_job, same_starts, start))) = shown.zip(now)
                && (job, starts) == (same_job, same_starts)
                && !has_overdue_start(&lab)
            {
                assert!(
                    start <= before.max(lab.w.now),
                    "seed {seed}, minute {}: job {job} was delayed",
                    lab.minute()
                );
                kept += 1;
            }
            shown = now;
        }
        lab.check();
    }
    assert!(kept > 1_000, "too few reservations to prove anything: {kept}");
}

#[test]
#[ignore = "slow: runs in CI"]
fn the_state_stays_sound_under_drains_rules_preemption_and_successors() {
    let mut successors = 0;
    let mut preempted = 0;
    for seed in 0..SEEDS / 3 {
        let mut dice = Dice(seed);
        let mut lab = Lab::new(&[size(8, 0), size(8, 2), size(16, 4)]).upgraded(3);
        lab.w.ok(Action::LimitEach {
            name: "cores".to_owned(),
            each: Some(if seed % 2 == 0 { 24 } else { 1_000 }),
        });
        for step in 0..150 {
            let id = format!("j{step}");
            let peer = format!("peer-m{}", dice.below(3));
            match dice.below(40) {
                0..=2 => lab.add(&id, random_job(&mut dice).priority(dice.below(2) as i16)),
                3 | 4 => lab.add(&id, Ask::of("anna", size(1, 0)).tasks(90).limit(2)),
                5 => lab.add(&id, Ask::of("ben", size(8, 0)).tasks(4).runs(9).preemptible()),
                6..=10 => lab.ask_ahead(dice.below(20) as u32),
                11 => {
                    let at = lab.w.now.plus_ms(dice.below(20) * MINUTE_MS);
                    // Ignore the result: the state refuses a second drain of the same host.
                    drop(lab.w.act(Action::HostDrainAt { peer, at, reason: String::new() }));
                }
                12..=16 => drop(lab.w.act(Action::HostMaintain { peer, begins: false })),
                17 => lab.rules(PoolRulesPatch {
                    overdue_s: Some(Some(60 + dice.below(600) as u32)),
                    ..PoolRulesPatch::default()
                }),
                18 => lab.fail_over(),
                19 => lab.add(
                    &id,
                    Ask::of("carl", size(2 + dice.below(20) as u32, 0)).runs(3).divisible(),
                ),
                20 => lab.add(
                    &id,
                    Ask::of("carl", size(12, 0)).tasks(2).runs(5).divisible().preemptible(),
                ),
                21 => lab.rules(PoolRulesPatch {
                    lends: Some(dice.below(2) == 0),
                    ..PoolRulesPatch::default()
                }),
                _ => {}
            }
            lab.pass(1);
            if step % 10 == 0 {
                lab.check();
            }
            let cluster = &lab.w.cluster;
            let fits = |host| {
                cluster
                    .machine_of(host)
                    .is_some_and(|(has, _)| cluster.peak_claims(host).fit_in(&has))
            };
            assert!(cluster.hosts().all(|host| fits(host.key)), "seed {seed}, step {step}");
            successors += lab.successors();
        }
        preempted += lab.preempted.len();
    }
    assert!(
        successors > 100 && preempted > 10,
        "too few to prove anything: {successors}, {preempted}"
    );
}

/// A job that runs for the whole test, and is mostly a borrower.
fn endless_job(dice: &mut Dice) -> Ask {
    let owner = PEOPLE[dice.below(3) as usize];
    let resources = size(1 << dice.below(3), [0, 1, 1, 1, 2, 3, 4, 6][dice.below(8) as usize]);
    let ask = Ask::of(owner, resources)
        .runs(10_000)
        .tasks(1 + dice.below(8) as usize)
        .priority(dice.below(3) as i16 - 1);
    match dice.below(12) {
        0 | 1 => ask.tasks(1),
        2 => ask.preemptible().machines(2),
        _ => ask.preemptible(),
    }
}

#[test]
#[ignore = "slow: runs in CI"]
fn preemption_stops_once_submissions_do() {
    let mut preempted = 0;
    for seed in 0..SEEDS * 5 {
        let mut dice = Dice(seed);
        let machines = [size(16, 8), size(8, 4), size(16, 4)];
        let mut lab = Lab::new(&machines[..1 + dice.below(3) as usize]);
        lab.rules(PoolRulesPatch { lends: Some(true), ..PoolRulesPatch::default() });
        lab.w.ok(Action::LimitEach {
            name: "gpus".to_owned(),
            each: Some(2 + dice.below(5) as u32),
        });
        if dice.below(3) == 0 {
            lab.w.ok(Action::LimitEach { name: "cores".to_owned(), each: Some(8) });
        }
        lab.exit_minutes.extend((0..1_000).map(|_| dice.below(3)));

        for number in 0..3 + dice.below(8) {
            lab.add(&format!("j{number}"), endless_job(&mut dice));
            lab.pass(dice.below(3));
        }
        lab.pass(30);
        let settled = lab.preempted.len();

        lab.pass(10);
        assert_eq!(lab.preempted[settled..], [""; 0], "seed {seed}");
        preempted += settled;
    }
    assert!(preempted > 300, "too few preemptions to prove anything: {preempted}");
}
