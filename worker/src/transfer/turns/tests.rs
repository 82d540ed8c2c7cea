use super::*;
use futures::FutureExt;
use futures::future::join_all;
use std::time::Duration;
use tokio::sync::Semaphore;

const MIB: u64 = 1024 * 1024;
const STALLED_MS: u64 = 3_600_000;

async fn take(queue: &TransferQueue, bytes: u64) -> Turn<'_> {
    Turn::take(Some(queue), bytes, async {}).await.0
}

/// Queues transfers, given by their bytes and milliseconds, and returns when each one started.
async fn starts_ms(queue: &TransferQueue, transfers: &[(u64, u64)]) -> Vec<u128> {
    let queued = Instant::now();
    let transfer = async |&(bytes, ms): &(u64, u64)| {
        let turn = take(queue, bytes).await;
        let started = queued.elapsed();
        tokio::time::sleep(Duration::from_millis(ms)).await;
        turn.complete();
        started.as_millis()
    };
    join_all(transfers.iter().map(transfer)).await
}

/// A queue that has measured 1 MiB/s, so that a turn lasts 800 ms for each MiB.
async fn measured_queue() -> TransferQueue {
    let queue = TransferQueue::default();
    assert_eq!(starts_ms(&queue, &[(MIB, 8_000); 8]).await, [0; 8]);
    queue
}

#[tokio::test(start_paused = true)]
async fn a_transfer_waits_for_the_turns_of_earlier_ones_that_are_not_much_longer() {
    let usual = (MIB, 1_000);
    for (case, transfers, expected) in [
        ("equal", [usual, usual, usual], [0, 800, 1_600]),
        ("stalled", [(MIB, STALLED_MS), usual, usual], [0, 800, 1_600]),
        ("early", [(MIB, 100), usual, usual], [0, 100, 900]),
        ("longer", [(2 * MIB, 2_000), usual, usual], [0, 1_600, 2_400]),
        ("much longer", [(100 * MIB, 100_000), usual, usual], [0, 0, 800]),
        ("small", [usual, (MIB - 1, 1_000), usual], [0, 0, 800]),
    ] {
        assert_eq!(starts_ms(&measured_queue().await, &transfers).await, expected, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn turns_shrink_on_a_link_that_one_transfer_cannot_fill() {
    let queue = measured_queue().await;
    let starts = starts_ms(&queue, &[(MIB, 1_000); 100]).await;
    assert!(starts[99] - starts[98] < 250, "{starts:?}");
}

#[tokio::test(start_paused = true)]
async fn an_outage_does_not_lengthen_later_turns() {
    let queue = measured_queue().await;
    starts_ms(&queue, &[(MIB, STALLED_MS); 8]).await;
    assert_eq!(starts_ms(&queue, &[(MIB, 1_000); 2]).await, [0, 800]);
}

#[tokio::test(start_paused = true)]
async fn cancelled_transfers_give_way_at_once_and_waiting_ones_hold_no_permit() {
    let queue = measured_queue().await;
    let permits = Semaphore::new(1);
    let running = take(&queue, MIB).await;
    let mut waiting = Box::pin(Turn::take(Some(&queue), MIB, permits.acquire()));
    let mut last = Box::pin(take(&queue, MIB));
    assert!(waiting.as_mut().now_or_never().is_none());
    assert!(last.as_mut().now_or_never().is_none());
    assert_eq!(permits.available_permits(), 1);

    drop(waiting);
    assert!(last.as_mut().now_or_never().is_none());
    drop(running);
    assert!(last.now_or_never().is_some());
}

#[test]
fn a_job_has_its_own_queues_and_only_unused_ones_are_forgotten() {
    let jobs = QueuesByJob::default();
    let first = jobs.of(AccountId(1), "a");
    assert!(Arc::ptr_eq(&first, &jobs.of(AccountId(1), "a")));
    assert!(!Arc::ptr_eq(&first, &jobs.of(AccountId(1), "b")));
    assert!(!Arc::ptr_eq(&first, &jobs.of(AccountId(2), "a")));

    for number in 0..REMEMBERED_JOBS_MAX {
        jobs.of(AccountId(1), &number.to_string());
    }
    assert!(jobs.0.lock().len() <= REMEMBERED_JOBS_MAX);
    assert!(Arc::ptr_eq(&first, &jobs.of(AccountId(1), "a")));
}
