//! What the keeper, a starting task and an observer tell each other. All three are one program, so
//! only [`Observation`], which comes from the worker, has to suit other builds.

use crate::launch::users::UnixCredentials;
use crate::process::{ProcessSpec, UserSetup};
use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use serde::{Deserialize, Serialize};
use std::io;

/// The first argument of the keeper's program that makes it an observer.
pub const COMMAND: &str = "observe";
/// The keeper's own program, even if its file has been replaced.
pub const OWN_PROGRAM: &str = "/proc/self/exe";

/// The filter lets a call pass whose sixth argument, which no watched call uses, has this value. A
/// starting task marks its calls so, because its user may not read the memory that it shares with
/// the keeper.
pub const UNOBSERVED_MARK: u64 = 0x6c6f_7465_9e37_79b9;

/// A worker's request to observe a process.
pub(crate) struct Observation {
    /// JSON text, of which only the observer knows all members.
    pub settings: String,
    pub trace_path: String,
}

impl Observation {
    /// A worker puts [`OWN_PROGRAM`], [`COMMAND`] and the settings before the task's command. A
    /// keeper of version 19 executes those words, so the same request suits both.
    pub fn take_from(spec: &mut ProcessSpec) -> Option<Observation> {
        #[derive(Deserialize)]
        struct KnownSettings {
            output: String,
        }

        let [program, command, settings, _, ..] = spec.arguments.as_slice() else { return None };
        if program != OWN_PROGRAM || command != COMMAND || spec.system.is_some() {
            return None;
        }
        let KnownSettings { output } = serde_json::from_str(settings).ok()?;
        let settings = spec.arguments.drain(..3).next_back()?;

        // The process attaches itself during its setup.
        spec.setup.get_or_insert_with(|| {
            Box::new(UserSetup { user_and_host: "a user".to_owned(), ..UserSetup::default() })
        });
        Some(Observation { settings, trace_path: output })
    }
}

/// The user that an observer runs as. It is the observer's only argument.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObserverUser {
    /// `None`: the keeper's own user.
    credentials: Option<UnixCredentials>,
    supplementary_groups: Vec<u32>,
}

impl ObserverUser {
    pub(crate) fn of(spec: &ProcessSpec) -> ObserverUser {
        let supplementary_groups = spec.supplementary_groups.clone();
        ObserverUser { credentials: spec.credentials, supplementary_groups }
    }

    /// Gives up the keeper's rights for good. The process must have a single thread.
    pub fn switch_to(&self) -> io::Result<()> {
        let Some(UnixCredentials { user, group, also }) = self.credentials else { return Ok(()) };
        let groups = self.supplementary_groups.iter().chain([&also]);
        set_thread_groups(&groups.copied().map(Gid::from_raw).collect::<Vec<_>>())?;

        let group = Gid::from_raw(group);
        set_thread_res_gid(group, group, group)?;
        let user = Uid::from_raw(user);
        Ok(set_thread_res_uid(user, user, user)?)
    }
}

/// What a new observer writes to its standard output.
#[derive(Debug, Serialize, Deserialize)]
pub enum Greeting {
    /// Each task installs this seccomp filter.
    Ready { filter: Vec<FilterInstruction> },
    /// This machine cannot observe. Each task writes this trace, which says why.
    Unable { trace: Vec<u8> },
}

/// `struct sock_filter`.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[repr(C)]
pub struct FilterInstruction {
    pub code: u16,
    pub skip_if_true: u8,
    pub skip_if_false: u8,
    pub value: u32,
}

/// The datagram of a starting task is this header, and a [`TaskDescription`] as JSON. It carries
/// three descriptors: the listener, the task's root folder, and the file for the trace.
#[derive(Debug, Clone, Copy)]
pub struct TaskHeader {
    pub pid: i32,
    /// Whether set-ID programs have lost their effect because of the filter.
    pub has_lost_privileges: bool,
}

impl TaskHeader {
    pub(crate) fn encode(self) -> [u8; 5] {
        let [a, b, c, d] = self.pid.to_le_bytes();
        [a, b, c, d, self.has_lost_privileges.into()]
    }

    /// Also returns the rest of the datagram.
    pub fn decode(datagram: &[u8]) -> Option<(TaskHeader, &[u8])> {
        let (&[pid @ .., flag], rest) = datagram.split_first_chunk::<5>()?;
        Some((TaskHeader { pid: i32::from_le_bytes(pid), has_lost_privileges: flag != 0 }, rest))
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct TaskDescription {
    /// The worker's settings, as JSON text.
    pub settings: String,
    /// The first word of the task's command.
    pub program: String,
    pub search_path: String,
    pub home: Option<String>,
    /// `TMPDIR`, and then what replaces it if it names no folder.
    pub temporary_folders: Vec<String>,
}

impl TaskDescription {
    pub(crate) fn new(observation: &Observation, spec: &ProcessSpec) -> TaskDescription {
        let variable = |name| crate::launch::spawn::variable(spec, name).map(str::to_owned);
        let other_tmpdir = spec.setup.as_ref().and_then(|setup| setup.other_tmpdir.clone());
        TaskDescription {
            settings: observation.settings.clone(),
            program: spec.arguments.first().cloned().unwrap_or_default(),
            search_path: variable("PATH").unwrap_or_default(),
            home: variable("HOME"),
            temporary_folders: variable("TMPDIR").into_iter().chain(other_tmpdir).collect(),
        }
    }
}
