//! The sentences and the formats of a delivery's report.

use super::*;

const EDITED: DifferenceKind = DifferenceKind::Remark(Remark::ChangedMeanwhile);

/// The sum of one delivery for each path.
fn sum_of(kind: DifferenceKind, paths: &[&str]) -> Delivery {
    let mut sum = Delivery::default();
    for path in paths {
        let mut delivery = Delivery::default();
        delivery.note(kind, path.as_bytes());
        sum.add(&delivery);
    }
    sum
}

#[test]
fn only_a_file_that_is_not_where_its_writer_left_it_is_a_conflict() {
    use Remark::{BeforeCrash, Blocked, ChangedMeanwhile, Duplicate, FromWith, Late, Superseded};

    let conflicts = [DifferenceKind::Conflicts, DifferenceKind::Kept, DifferenceKind::FromHome]
        .into_iter()
        .chain([Superseded, Blocked, FromWith].map(DifferenceKind::Remark));
    for kind in conflicts {
        let delivery = sum_of(kind, &["a"]);
        assert!(delivery.has_conflict() && delivery.differences()[0].starts_with("conflict: "));
    }

    for remark in [BeforeCrash, Late, ChangedMeanwhile, Duplicate] {
        let delivery = sum_of(DifferenceKind::Remark(remark), &["a"]);
        assert!(!delivery.has_conflict() && !delivery.differences()[0].contains("conflict"));
    }
}

#[test]
fn a_conflict_is_ascribed_to_the_tasks_only_if_they_wrote_both_versions() {
    let with_folder = sum_of(DifferenceKind::Conflicts, &["a"]);
    let between_tasks = Delivery { conflicts_between_tasks: 1, ..with_folder.clone() };

    let mut sum = between_tasks.clone();
    sum.add(&between_tasks);
    assert!(sum.differences()[0].starts_with("conflict: several tasks wrote to the same files"));
    sum.add(&with_folder);
    assert!(sum.differences()[0].contains("by another task or program"));
}

#[test]
fn a_sentence_names_up_to_three_files() {
    for (kind, paths, expected) in [
        (EDITED, &["README", "plot.py", "README", "plot.py"][..], "README, plot.py changed"),
        (EDITED, &["a", "b", "c", "a"], "a, b, c changed"),
        (EDITED, &["a", "b", "c", "d"], "a, b, c and more changed"),
        (
            DifferenceKind::Conflicts,
            &["j/1", "j/2", "j/3", "j/4", "j/5"],
            "j/1, j/2, j/3 and 2 more in j/",
        ),
    ] {
        let sentence = &sum_of(kind, paths).differences()[0];
        assert!(sentence.contains(expected), "{sentence}");
    }
}
