//! Tests of the conversions. The recorded logs check the bytes of stored forms.

use super::job::ScheduleSpec;
use super::task::TaskSpec;
use crate::spec::tests::{full_schedule, full_task};

#[test]
fn the_released_forms_hold_every_member_that_the_releases_had() {
    let (task, extras) = TaskSpec::split(full_task());
    assert_eq!(task.join(extras), full_task());
    let (schedule, extras) = ScheduleSpec::split(full_schedule());
    assert_eq!(schedule.join(extras), full_schedule());
}
