//! Tests that a point-in-time view returns exactly the original rows, whatever is written between
//! two reads.

use super::*;
use crate::sled_store::{MemoryStore, RowWrite, SledStore, rows};
use proptest::prelude::*;

const ONE: RowSliceLimits = RowSliceLimits { rows: 1, bytes: usize::MAX };

fn batch(text: &str) -> Vec<RowWrite> {
    text.split_whitespace()
        .map(|word| match word.split_once('=') {
            Some((key, value)) => (key.as_bytes().to_vec(), Some(value.as_bytes().to_vec())),
            None => (word.as_bytes().to_vec(), None),
        })
        .collect()
}

fn write(frozen: &mut ReadView, batch: &[RowWrite]) {
    frozen.before_write(batch.iter().map(|(key, _)| key.as_slice())).unwrap();
    frozen.store.write(batch).unwrap();
}

fn text(rows: &[Row]) -> String {
    let row = |(key, value): &Row| {
        format!("{}={}", String::from_utf8_lossy(key), String::from_utf8_lossy(value))
    };
    rows.iter().map(row).collect::<Vec<_>>().join(" ")
}

fn each_store(case: impl Fn(Arc<dyn RowStore>)) {
    case(Arc::new(MemoryStore::new()));
    let folder = tempfile::tempdir().unwrap();
    case(Arc::new(SledStore::open(&folder.path().join("db"), 16 * 1024 * 1024).unwrap()));
}

/// Freezes the rows `first`, then alternates between reading one row and writing one batch. The
/// reads must yield `expected`.
#[track_caller]
fn check(first: &str, batches: &[&str], expected: &str) {
    each_store(|store| {
        store.write(&batch(first)).unwrap();
        let mut frozen = ReadView::new(store);
        let mut found = Vec::new();
        for text in batches {
            found.extend(frozen.next_slice(ONE).unwrap().unwrap_or_default());
            write(&mut frozen, &batch(text));
        }
        while let Some(slice) = frozen.next_slice(ONE).unwrap() {
            assert!(slice.len() <= 1, "{slice:?}");
            found.extend(slice);
        }
        assert_eq!(text(&found), expected, "{first:?} {batches:?}");
        assert_eq!((frozen.kept_bytes(), frozen.saved.len()), (0, 0));
        assert_eq!(frozen.next_slice(ONE).unwrap(), None);
    });
}

#[test]
fn rows_are_what_they_were() {
    check("", &[], "");
    check("", &["a=1", "b=2 a"], "");
    check("a=1 b=2 c=3", &[], "a=1 b=2 c=3");
    // Rows are changed ahead of the read position, behind it, twice, and back again.
    check("a=1 b=2 c=3", &["c=9"], "a=1 b=2 c=3");
    check("a=1 b=2 c=3", &["a=9"], "a=1 b=2 c=3");
    check("a=1 b=2 c=3", &["c=8", "c=9"], "a=1 b=2 c=3");
    check("a=1 b=2 c=3", &["c=8 c=3"], "a=1 b=2 c=3");
    // Rows are added: at the read position, ahead, behind, at the end, and removed again.
    check("a=1 c=3", &["b=2"], "a=1 c=3");
    check("a=1 c=3", &["aa=2 d=4"], "a=1 c=3");
    check("b=1 c=3", &["a=2"], "b=1 c=3");
    check("a=1 c=3", &["b=2", "b"], "a=1 c=3");
    // Rows are removed: the next one, all of them, the last one, and added again.
    check("a=1 b=2 c=3", &["b"], "a=1 b=2 c=3");
    check("a=1 b=2 c=3 d=4", &["a b c d"], "a=1 b=2 c=3 d=4");
    check("a=1 b=2 c=3", &["c", "c=7"], "a=1 b=2 c=3");
    check("a=1 b=2 c=3", &["b", "d=4 c", "b=9"], "a=1 b=2 c=3");
    // No old values are saved once all rows have been read.
    check("a=1", &["", "a=2", "b=2", "c=3"], "a=1");
}

#[test]
fn a_slice_is_bounded_in_rows_and_bytes_and_always_moves_on() {
    each_store(|store| {
        let rows: Vec<RowWrite> = (0..100_u8).map(|n| (vec![n], Some(vec![n; 99]))).collect();
        store.write(&rows).unwrap();
        for (rows_max, bytes_max, expected) in [
            (10, usize::MAX, 10),
            (usize::MAX, 1_000, 10),
            (usize::MAX, 901, 10),
            (0, 0, 1),
            (1, 0, 1),
        ] {
            let max = RowSliceLimits { rows: rows_max, bytes: bytes_max };
            let mut frozen = ReadView::new(store.clone());
            assert_eq!(frozen.next_slice(max).unwrap().unwrap().len(), expected, "{max:?}");
        }
        // Rows added or deleted since the freeze also count towards the size limit of one read.
        let mut frozen = ReadView::new(store.clone());
        let new: Vec<RowWrite> =
            (0..1_000_u16).map(|n| (n.to_be_bytes().to_vec(), Some(vec![]))).collect();
        write(&mut frozen, &new);
        let gone: Vec<RowWrite> = rows.iter().map(|(key, _)| (key.clone(), None)).collect();
        write(&mut frozen, &gone);
        let mut slices = 0;
        let mut found = Vec::new();
        while let Some(slice) =
            frozen.next_slice(RowSliceLimits { rows: 10, bytes: usize::MAX }).unwrap()
        {
            slices += 1;
            found.extend(slice.into_iter().map(|(key, value)| (key, Some(value))));
        }
        assert_eq!(slices, 110);
        assert_eq!(found, rows);
    });
}

#[test]
fn what_is_kept_is_counted_once_and_given_back() {
    each_store(|store| {
        store.write(&batch("a=1 b=22 c=333")).unwrap();
        let mut frozen = ReadView::new(store);
        write(&mut frozen, &batch("b=2 c=3"));
        let kept = frozen.kept_bytes();
        assert_eq!(kept, 2 * (1 + SAVED_ROW_OVERHEAD) + 5);
        write(&mut frozen, &batch("b=4 c"));
        assert_eq!(frozen.kept_bytes(), kept, "kept once");
        frozen.next_slice(RowSliceLimits { rows: 2, bytes: usize::MAX }).unwrap();
        assert_eq!(frozen.kept_bytes(), 1 + SAVED_ROW_OVERHEAD + 3);
        write(&mut frozen, &batch("a=5 b=5 aa=5"));
        assert_eq!(
            frozen.kept_bytes(),
            1 + SAVED_ROW_OVERHEAD + 3,
            "nothing behind the cursor is kept"
        );
    });
}

/// A store whose scans fail.
#[derive(Debug)]
struct Failing(MemoryStore);

impl RowStore for Failing {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.0.get(key)
    }
    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        self.0.scan(start, end, each)?;
        Err(Error::Damaged("told to".to_owned()))
    }
    fn write(&self, batch: &[RowWrite]) -> Result<(), Error> {
        self.0.write(batch)
    }
    fn flush(&self) -> Result<(), Error> {
        Ok(())
    }
}

#[test]
fn a_slice_that_could_not_be_read_is_not_the_end() {
    let store = Failing(MemoryStore::new());
    store.write(&batch("a=1")).unwrap();
    let mut frozen = ReadView::new(Arc::new(store));
    assert!(matches!(frozen.next_slice(ONE), Err(Error::Damaged(_))));
    assert!(frozen.next_slice(ONE).is_err());
}

#[derive(Debug, Clone)]
enum Step {
    Write(Vec<RowWrite>),
    Slice(RowSliceLimits),
}

fn step() -> impl Strategy<Value = Step> {
    let key = prop::collection::vec(0_u8..4, 0..4);
    let value = prop::option::of(prop::collection::vec(any::<u8>(), 0..6));
    prop_oneof![
        3 => prop::collection::vec((key, value), 1..12).prop_map(Step::Write),
        2 => (1_usize..8, 1_usize..40)
            .prop_map(|(rows, bytes)| Step::Slice(RowSliceLimits { rows, bytes })),
    ]
}

fn run(store: Arc<dyn RowStore>, first: &[RowWrite], steps: &[Step]) {
    store.write(first).unwrap();
    let expected: Vec<Row> = rows(&*store).map(Result::unwrap).collect();
    let mut frozen = ReadView::new(store);
    let mut found = Vec::new();
    for step in steps {
        match step {
            Step::Write(batch) => write(&mut frozen, batch),
            Step::Slice(max) => found.extend(frozen.next_slice(*max).unwrap().unwrap_or_default()),
        }
    }
    while let Some(slice) = frozen.next_slice(RowSliceLimits { rows: 3, bytes: 20 }).unwrap() {
        found.extend(slice);
    }
    assert_eq!(found, expected);
    assert_eq!(frozen.kept_bytes(), 0);
}

fn first() -> impl Strategy<Value = Vec<RowWrite>> {
    let key = prop::collection::vec(0_u8..4, 0..4);
    prop::collection::vec((key, prop::collection::vec(any::<u8>(), 0..6).prop_map(Some)), 0..60)
}

proptest! {
    #[test]
    fn random_writes_between_slices_change_nothing_in_memory(
        first in first(),
        steps in prop::collection::vec(step(), 0..40),
    ) {
        run(Arc::new(MemoryStore::new()), &first, &steps);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 16, ..ProptestConfig::default() })]

    #[test]
    fn random_writes_between_slices_change_nothing_on_sled(
        first in first(),
        steps in prop::collection::vec(step(), 0..40),
    ) {
        let folder = tempfile::tempdir().unwrap();
        run(
            Arc::new(SledStore::open(&folder.path().join("db"), 1024 * 1024).unwrap()),
            &first,
            &steps,
        );
    }
}
