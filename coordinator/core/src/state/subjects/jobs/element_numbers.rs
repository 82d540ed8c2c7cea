//! The ranges of Slurm job numbers that the tasks of arrays have.

use super::Jobs;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::persistence::keys;
use crate::state::records::{ARRAY_MAX, JobRecord};
use lote_types::model::JobKey;
use lote_types::spec::JobSpec;
use lote_types::spec::slurm::ELEMENT_NUMBERS;
use std::collections::BTreeMap;
use std::ops::Range;

const NUMBER_COUNT: u64 = ELEMENT_NUMBERS.end - ELEMENT_NUMBERS.start;

#[derive(Debug, Clone, Default)]
pub struct ElementNumbers {
    /// How many numbers the counter has allocated or skipped, across all wraparounds.
    pub counter: u64,
    /// Maps the start of each range to its end and its job. If ranges overlap, only the latest is
    /// kept. No command depends on this map.
    ranges: BTreeMap<u64, (u64, JobKey)>,
}

impl ElementNumbers {
    pub fn insert(&mut self, job: &JobRecord) {
        let Some(range) = element_range(&job.spec).filter(|_| job.spec.retry_of.is_none()) else {
            return;
        };

        let overlapping =
            self.ranges.range(..range.end).rev().take_while(|(_, (end, _))| *end > range.start);
        let overlapping: Vec<(u64, JobKey)> =
            overlapping.map(|(start, (_, other))| (*start, *other)).collect();

        if overlapping.iter().all(|(_, other)| *other < job.key) {
            for (start, _) in overlapping {
                self.ranges.remove(&start);
            }
            self.ranges.insert(range.start, (range.end, job.key));
        }
    }

    pub fn remove(&mut self, job: &JobRecord) {
        if let Some(range) = element_range(&job.spec)
            .filter(|range| self.ranges.get(&range.start) == Some(&(range.end, job.key)))
        {
            self.ranges.remove(&range.start);
        }
    }
}

pub fn element_range(spec: &JobSpec) -> Option<Range<u64>> {
    spec.slurm.as_ref()?.array.as_ref()?.element_numbers()
}

/// The first counter value, starting at `from`, at which `span` numbers are free. `taken` maps the
/// starts of used ranges to their ends.
fn find_free_position(from: u64, span: u64, taken: &BTreeMap<u64, u64>) -> Option<u64> {
    let mut position = from;
    while position < from + NUMBER_COUNT {
        let start = ELEMENT_NUMBERS.start + position % NUMBER_COUNT;
        let overlap_end =
            taken.range(..start + span).next_back().map(|(_, end)| *end).filter(|end| *end > start);
        match overlap_end.or((start + span > ELEMENT_NUMBERS.end).then_some(ELEMENT_NUMBERS.end)) {
            Some(end) => position += end - start,
            None => return Some(position),
        }
    }

    None
}

impl Jobs {
    /// Allocates a range of Slurm job numbers for a new array's tasks. A retry reuses the range of
    /// its original job. If no range is free, the tasks keep their long default numbers.
    pub fn allocate_element_numbers(&mut self, context: &mut ApplyContext, spec: &mut JobSpec) {
        let array = spec.slurm.as_mut().and_then(|slurm_options| slurm_options.array.as_mut());
        let Some(array) = array.filter(|_| spec.retry_of.is_none()) else { return };
        array.first_number = 0;

        let counter = self.element_numbers.counter;
        let span = array.span();
        if span > ARRAY_MAX.into() {
            return;
        }

        let has_wrapped = counter + span > NUMBER_COUNT;
        let accounts = self.by_account.values().filter(|_| has_wrapped);
        let ranges_in_use = accounts
            .flat_map(|account| &account.jobs_by_end[0])
            .filter_map(|job| element_range(&self.get(job)?.record.spec));
        let Some(position) = find_free_position(
            counter,
            span,
            &ranges_in_use.map(|range| (range.start, range.end)).collect(),
        ) else {
            return;
        };

        array.first_number = ELEMENT_NUMBERS.start + position % NUMBER_COUNT;
        self.element_numbers.counter = position + span;
        context.put(keys::element_numbers(), &self.element_numbers.counter);
    }

    /// The job with this number, or else the array that has a task with this number.
    pub fn by_slurm_number(&self, number: u64) -> Option<JobKey> {
        let job =
            u32::try_from(number).ok().map(JobKey).filter(|job| self.by_key.contains_key(job));
        let range = || {
            self.element_numbers
                .ranges
                .range(..=number)
                .next_back()
                .filter(|(_, (end, _))| number < *end)
        };
        job.or_else(|| range().map(|(_, (_, job))| *job))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::command::Action;
    use crate::state::testing::*;
    use lote_types::spec::slurm::{SlurmArray, SlurmJobOptions};

    /// Submits an array with the indexes from 1 to `max`; returns its range of numbers as offsets.
    fn submit(w: &mut World, id: &str, max: u64) -> Option<Range<u64>> {
        let order = SlurmJobOptions {
            array: Some(
                SlurmArray { min: 1, max, first_number: 7, ..SlurmArray::default() }.into(),
            ),
            ..SlurmJobOptions::default()
        };
        w.ok(Action::JobAdd {
            spec: Box::new(JobSpec { slurm: Some(Box::new(order)), ..job_spec(id, "p") }),
        });
        element_range(&w.job_record(id).spec)
            .map(|range| range.start - ELEMENT_NUMBERS.start..range.end - ELEMENT_NUMBERS.start)
    }

    #[test]
    fn the_counter_starts_again_and_passes_over_arrays_that_have_not_ended() {
        let mut w = World::new();
        assert_eq!(submit(&mut w, "ended", 5), Some(0..5));
        assert_eq!(submit(&mut w, "open", 5), Some(5..10));
        assert_eq!(submit(&mut w, "sparse", 2_000_000_000), None);
        w.terminate("ended").unwrap();
        w.cluster.jobs.element_numbers.counter = NUMBER_COUNT - 3;
        assert_eq!(submit(&mut w, "last", 2), Some(NUMBER_COUNT - 3..NUMBER_COUNT - 1));
        assert_eq!(submit(&mut w, "again", 3), Some(0..3));
        assert_eq!(submit(&mut w, "behind", 3), Some(10..13));
        let reloaded = w.reload();
        assert_eq!(reloaded.digest(), w.cluster.digest());
        for cluster in [&w.cluster, &reloaded] {
            let id = |offset| {
                Some(
                    cluster
                        .job(cluster.job_by_slurm_number(ELEMENT_NUMBERS.start + offset)?)?
                        .id
                        .as_str(),
                )
            };
            assert_eq!(
                [2, 4, 9, 12, 13].map(id),
                [Some("again"), None, Some("open"), Some("behind"), None]
            );
        }
    }

    #[test]
    fn a_full_range_has_no_place() {
        assert_eq!(
            find_free_position(
                NUMBER_COUNT + 5,
                2,
                &BTreeMap::from([(ELEMENT_NUMBERS.start + 1, ELEMENT_NUMBERS.end)])
            ),
            None
        );
    }
}
