//! The times at which the leader has to propose a command.

use lote_types::model::{HostKey, JobKey, ScheduleKey, TaskKey, Timestamp};
use std::collections::BTreeSet;
use std::hash::Hash;

/// An action that is due at a given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Deadline {
    /// Propose `JobExpire`.
    JobWallClock(JobKey),
    /// Propose `JobCheckComplete`.
    JobEmptyGrace(JobKey),
    /// Propose `RetryDue`.
    Retry(TaskKey),
    /// Propose `ScheduleCheck`.
    Schedule(ScheduleKey),
    /// Propose `PreparationsRemove`.
    Preparations(JobKey),
    /// Propose `JobEnable`.
    JobEnable(JobKey),
    /// Propose `HostDrainDue`.
    Drain(HostKey),
    /// Propose `JobBegin`.
    JobBegin(JobKey),
    /// Propose `HostForgetDue`.
    ForgetHost(HostKey),
}

/// The deadlines of one subject, derived from its records.
#[derive(Debug, Clone, Default)]
pub struct Deadlines(BTreeSet<(Timestamp, Deadline)>);

impl Deadlines {
    /// Follows a record whose deadline has changed from `before` to `after`.
    pub fn replace(
        &mut self,
        before: Option<(Timestamp, Deadline)>,
        after: Option<(Timestamp, Deadline)>,
    ) {
        if before == after {
            return;
        }
        if let Some(before) = before {
            self.0.remove(&before);
        }
        self.0.extend(after);
    }

    /// The deadlines, soonest first.
    pub fn iter(&self) -> impl Iterator<Item = (Timestamp, Deadline)> {
        self.0.iter().copied()
    }

    /// The deadlines of several subjects, soonest first.
    pub fn merge<const N: usize>(
        subjects: [&Deadlines; N],
    ) -> impl Iterator<Item = (Timestamp, Deadline)> {
        let mut remaining = subjects.map(|deadlines| deadlines.iter().peekable());
        std::iter::from_fn(move || {
            let heads = remaining.iter_mut().filter_map(|rest| Some((*rest.peek()?, rest)));
            let (_, soonest) = heads.min_by_key(|(head, _)| *head)?;
            soonest.next()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deadlines_of_several_subjects_come_in_the_order_of_their_times() {
        let retry = |at| (Timestamp(at), Deadline::Retry(TaskKey(1)));
        let drain = |at| (Timestamp(at), Deadline::Drain(HostKey(1)));
        let tasks = Deadlines(BTreeSet::from([retry(1), retry(3), retry(4)]));
        let hosts = Deadlines(BTreeSet::from([drain(2), drain(4)]));

        let merged: Vec<_> = Deadlines::merge([&hosts, &Deadlines::default(), &tasks]).collect();

        assert_eq!(merged, [retry(1), drain(2), retry(3), retry(4), drain(4)]);
    }
}
