//! Every round is a state that the folder really had, although a thread keeps changing the folder.
//!
//! The seed fixes the thread's steps, but not the instants at which rounds meet them. A state is
//! the folder after any one system call of the thread, except while a file is half rewritten. A
//! round may lack a name that the thread both created and removed during the capture.

use super::TestRounds;
use crate::snapshots::periodic_sync::live_file::Spoiled;
use crate::snapshots::periodic_sync::rounds::RoundStep;
use crate::snapshots::tests::files;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

const SEEDS: u64 = 20;
const ROUNDS_PER_SEED: usize = 15;
const LOGS: [&str; 2] = ["runs/a.log", "runs/z/b.log"];
const STATE_FILES: [&str; 2] = ["runs/m.state", "runs/z/a.state"];
/// The folder keeps this many numbered files, as a task does that rotates its checkpoints.
const NUMBERED_MAX: usize = 5;

/// The content of each file.
type State = BTreeMap<String, String>;

struct StoredRound {
    files: State,
    /// The numbers of the states that the folder may have had during the capture.
    during: Range<usize>,
}

struct Task {
    root: PathBuf,
    random: StdRng,
    /// Makes each write differ from all others.
    counter: u64,
    logs: BTreeMap<&'static str, File>,
    numbered: Vec<String>,
    contents: State,
    states: Vec<State>,
    /// The length of `states`, for the thread that takes the rounds.
    state_count: Arc<AtomicUsize>,
}

impl Task {
    fn new(root: PathBuf, seed: u64) -> Task {
        fs::create_dir_all(root.join("runs/z")).unwrap();
        let logs = LOGS.map(|path| (path, File::create(root.join(path)).unwrap()));
        let mut task = Task {
            root,
            random: StdRng::seed_from_u64(seed),
            counter: 0,
            logs: logs.into(),
            numbered: Vec::new(),
            contents: LOGS.map(|path| (path.to_owned(), String::new())).into(),
            states: Vec::new(),
            state_count: Arc::default(),
        };

        STATE_FILES.iter().for_each(|path| task.replace(path));
        task
    }

    fn note_state(&mut self) {
        self.states.push(self.contents.clone());
        self.state_count.store(self.states.len(), Ordering::SeqCst);
    }

    fn has_had(&self, round: &StoredRound) -> bool {
        let states = &self.states[round.during.start..round.during.end.min(self.states.len())];
        let is_transient = |path: &String| {
            !states[0].contains_key(path) && !states[states.len() - 1].contains_key(path)
        };

        states.iter().any(|state| {
            let expected = state
                .iter()
                .filter(|(path, _)| round.files.contains_key(*path) || !is_transient(path));
            expected.eq(&round.files)
        })
    }

    fn next_text(&mut self) -> String {
        self.counter += 1;
        format!("{};", self.counter)
    }

    fn set(&mut self, path: &str, text: String) {
        self.contents.insert(path.to_owned(), text);
        self.note_state();
    }

    fn step(&mut self) {
        let state_file = *STATE_FILES.choose(&mut self.random).unwrap();
        match self.random.random_range(0..10) {
            0..5 => self.append(),
            5 => self.rewrite(state_file),
            6 => self.replace(state_file),
            7 => self.rename(),
            _ => self.rotate(),
        }
        thread::sleep(Duration::from_micros(self.random.random_range(0..1_500)));
    }

    fn append(&mut self) {
        let path = *LOGS.choose(&mut self.random).unwrap();
        let text = self.next_text();
        self.logs.get_mut(path).unwrap().write_all(text.as_bytes()).unwrap();
        self.set(path, format!("{}{text}", self.contents[path]));
    }

    /// Rewrites a file in place, in two parts.
    fn rewrite(&mut self, path: &str) {
        let text = self.next_text();
        let mut file = File::create(self.root.join(path)).unwrap();
        file.write_all(text.as_bytes()).unwrap();
        thread::sleep(Duration::from_micros(self.random.random_range(0..500)));
        file.write_all(b"end").unwrap();
        self.set(path, format!("{text}end"));
    }

    /// Writes a file under a name that `--sync` does not name, and renames it.
    fn replace(&mut self, path: &str) {
        let text = self.next_text();
        fs::write(self.root.join("draft"), &text).unwrap();
        fs::rename(self.root.join("draft"), self.root.join(path)).unwrap();
        self.set(path, text);
    }

    fn new_name(&mut self) -> String {
        let folder = *["runs", "runs/z"].choose(&mut self.random).unwrap();
        self.counter += 1;
        format!("{folder}/n{}", self.counter)
    }

    fn rename(&mut self) {
        let Some(old) = self.numbered.pop() else { return };
        let new = self.new_name();
        fs::rename(self.root.join(&old), self.root.join(&new)).unwrap();

        let text = self.contents.remove(&old).unwrap();
        self.set(&new, text);
        self.numbered.push(new);
    }

    fn rotate(&mut self) {
        let new = self.new_name();
        self.replace(&new);
        self.numbered.push(new);

        if self.numbered.len() > NUMBERED_MAX {
            let oldest = self.numbered.remove(0);
            fs::remove_file(self.root.join(&oldest)).unwrap();
            self.contents.remove(&oldest);
            self.note_state();
        }
    }
}

/// Returns the rounds that were stored, and the number of spoiled tries.
fn take_rounds(test: &mut TestRounds, state_count: &AtomicUsize) -> (Vec<StoredRound>, usize) {
    let mut stored = Vec::new();
    let mut spoiled_count = 0;
    while stored.len() < ROUNDS_PER_SEED {
        let first_state = state_count.load(Ordering::SeqCst) - 1;
        match test.step() {
            Ok(RoundStep::Store(prepared)) => {
                // The task notes a state only after the system call that makes it.
                let during = first_state..state_count.load(Ordering::SeqCst) + 1;
                stored.push(StoredRound { files: parse(&files(&prepared.changes)), during });

                test.store(prepared).unwrap();
                // Otherwise a file that was open in this round may be torn in the next.
                test.restart_worker();
            }
            Ok(RoundStep::Skip | RoundStep::Wait(_)) => thread::yield_now(),
            Err(error) => {
                spoiled_count += 1;
                Spoiled::inside(&error)
                    .into_iter()
                    .for_each(|Spoiled(paths)| test.rounds.on_spoiled_try(paths));
            }
        }
    }
    (stored, spoiled_count)
}

fn parse(shown: &str) -> State {
    let files = shown.split(' ').map(|file| file.split_once('=').unwrap());
    files.map(|(path, text)| (path.to_owned(), text.to_owned())).collect()
}

#[test]
fn every_round_is_a_state_that_the_folder_had() {
    let mut spoiled_count = 0;
    for seed in 0..SEEDS {
        let mut test = TestRounds::new();
        let mut task = Task::new(test.test.stage.upper(0), seed);
        test.round();

        let state_count = Arc::clone(&task.state_count);
        let (stored, spoiled) = thread::scope(|scope| {
            let rounds = scope.spawn(|| take_rounds(&mut test, &state_count));
            while !rounds.is_finished() {
                task.step();
            }
            rounds.join().unwrap()
        });

        spoiled_count += spoiled;
        for round in stored {
            assert!(task.has_had(&round), "seed {seed}: the folder never had {:?}", round.files);
        }
    }
    assert!(spoiled_count > 0, "the thread never disturbed a round");
}
