//! What a remote's worker can learn about jobs that do not name its remote.

use super::*;
use crate::leader::host_messages::{MessageHandling, translate};
use lote_types::protocol::host::{HostMessage, LeaderMessage};

#[test]
fn to_a_remotes_worker_other_jobs_look_deleted() {
    let mut queue = Queue::new();
    let host = queue.start_allocation("1", None);
    let own = queue.submit(Job::new("own", "uni", cores(1)));
    let other = queue.submit(Job::new("other", "", cores(1)));
    queue.dispatch();

    let cluster = &queue.w.cluster;
    let node = queue.w.record(own).held_by().unwrap();
    let jobs = ["own", "other", "deleted"].map(Into::into).to_vec();
    let answer = LeaderMessage::JobsEnded { node, jobs: jobs[1..].to_vec() };
    let handling = translate(cluster, host, HostMessage::HaveJobsEnded { node, jobs });
    assert_eq!(handling, MessageHandling::Answer(answer));

    assert_eq!(cluster.leftovers(host, node, &[own, other]), [other]);

    let [own_attempt, other_attempt] = [own, other].map(|task| queue.w.record(task).attempt_ref());
    assert!(cluster.may_report_details(host, own_attempt));
    assert!(!cluster.may_report_details(host, other_attempt));
    assert!(cluster.may_report_details(queue.desk, other_attempt));
}
