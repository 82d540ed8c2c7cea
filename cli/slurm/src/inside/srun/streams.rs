//! Where the tasks of a step write to and read from.

use super::options::{Step, Stream};
use super::{Job, StepId};
use lote_shared::typed::patterns;
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, IsTerminal, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Stdio};
use std::thread::JoinHandle;

const CHUNK_BYTES: usize = 64 * 1024;
const NULL: &str = "/dev/null";

/// The files of a step, each opened once.
#[derive(Debug)]
pub struct Streams<'a> {
    step: &'a Step,
    id: &'a StepId<'a>,
    folder: PathBuf,
    opened: BTreeMap<PathBuf, File>,
}

impl<'a> Streams<'a> {
    pub fn new(step: &'a Step, id: &'a StepId<'a>, folder: &Path) -> Streams<'a> {
        Streams { step, id, folder: folder.to_owned(), opened: BTreeMap::new() }
    }

    pub fn output(&mut self, task: u32) -> io::Result<File> {
        self.written(&self.step.output, io::stdout().as_fd(), task)
    }

    pub fn error(&mut self, task: u32) -> io::Result<File> {
        self.written(&self.step.error, io::stderr().as_fd(), task)
    }

    fn written(&mut self, stream: &Stream, own: BorrowedFd<'_>, task: u32) -> io::Result<File> {
        let path = match stream {
            Stream::All => return Ok(own.try_clone_to_owned()?.into()),
            Stream::One(number) if *number == task => return Ok(own.try_clone_to_owned()?.into()),
            Stream::None | Stream::One(_) => PathBuf::from(NULL),
            Stream::File(pattern) => self.folder.join(self.id.fill(pattern, task)),
        };
        if let Some(file) = self.opened.get(&path) {
            return file.try_clone();
        }
        let file = OpenOptions::new().append(true).create(true).open(&path);
        let file = file.map_err(|error| named(&path, &error))?;
        if !self.step.appends && file.metadata()?.is_file() {
            file.set_len(0)?;
        }
        self.opened.insert(path, file.try_clone()?);
        Ok(file)
    }

    /// What a task reads; with a pipe, [`give`] fills it.
    pub fn input(&self, task: u32) -> io::Result<Stdio> {
        let is_own = match &self.step.input {
            Stream::All => true,
            Stream::One(number) => *number == task,
            Stream::None => false,
            Stream::File(pattern) => {
                let path = self.folder.join(self.id.fill(pattern, task));
                return Ok(File::open(&path).map_err(|error| named(&path, &error))?.into());
            }
        };
        // Tasks are not what the terminal has in front, and several would each read a part.
        let is_shared = io::stdin().is_terminal() || (self.step.tasks > 1 && self.step.input == Stream::All);
        Ok(match (is_own, is_shared) {
            (false, _) => Stdio::null(),
            (true, true) => Stdio::piped(),
            (true, false) => Stdio::inherit(),
        })
    }
}

fn named(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("Could not open file {}: {error}", path.display()))
}

/// Gives all of them what comes by our own standard input.
pub fn give(mut readers: Vec<ChildStdin>) {
    if readers.is_empty() {
        return;
    }
    std::thread::spawn(move || {
        let (mut input, mut chunk) = (io::stdin().lock(), vec![0; CHUNK_BYTES]);
        while let Ok(length @ 1..) = input.read(&mut chunk) {
            // One that reads no more leaves the others alone.
            readers.retain_mut(|reader| reader.write_all(&chunk[..length]).is_ok());
            if readers.is_empty() {
                return;
            }
        }
    });
}

/// Puts the number of its task before each line, as wide as the largest.
pub fn label(from: impl Read + Send + 'static, mut to: File, task: u32, tasks: u32) -> JoinHandle<()> {
    let width = (tasks - 1).to_string().len();
    std::thread::spawn(move || {
        let mut from = BufReader::new(from).take(u64::MAX);
        loop {
            let mut line = format!("{task:0width$}: ").into_bytes();
            let begin = line.len();
            // A line without an end does not fill the memory.
            from.set_limit(CHUNK_BYTES as u64);
            if from.read_until(b'\n', &mut line).is_err() || line.len() == begin {
                return;
            }
            if line.last() != Some(&b'\n') {
                line.push(b'\n');
            }
            if to.write_all(&line).is_err() {
                return;
            }
        }
    })
}

impl StepId<'_> {
    /// The name of a file for a task.
    pub fn fill(&self, pattern: &str, task: u32) -> String {
        let StepId { job: Job { id, array, name, user, host, .. }, portion } = self;
        patterns::fill(pattern, |letter| {
            Some(match letter {
                'j' => id.clone(),
                'J' => format!("{id}.{}", portion.step),
                's' => portion.step.to_string(),
                't' => task.to_string(),
                'n' => portion.node.to_string(),
                'N' => host.clone(),
                'x' => name.clone(),
                'u' => user.clone(),
                'A' => array.as_ref().map_or(id, |(job, _)| job).clone(),
                'a' => array.as_ref().map_or("4294967294", |(_, index)| index).to_owned(),
                _ => return None,
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inside::srun::over::Portion;

    #[test]
    fn files_are_named_for_their_task() {
        let job = Job {
            id: "120000000003".to_owned(),
            array: Some(("12".to_owned(), "3".to_owned())),
            host: "n1".to_owned(),
            ..Job::default()
        };
        let id = StepId { job: &job, portion: Portion { step: 2, ..Portion::default() } };
        assert_eq!(id.fill("P/%A_%a_%t_log.out", 0), "P/12_3_0_log.out");
        assert_eq!(id.fill("%J-%3t@%N%%", 7), "120000000003.2-007@n1%");
    }

    #[test]
    fn lines_have_the_number_of_their_task() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let to = file.reopen().unwrap();
        label(&b"one\n\ntwo"[..], to, 3, 12).join().unwrap();
        assert_eq!(std::fs::read_to_string(file.path()).unwrap(), "03: one\n03: \n03: two\n");
    }
}
