//! Serves the ranks of Open MPI through the machine's `libpmix`, which is loaded when a step
//! starts.
//!
//! The library implements the protocol, and calls back for operations that span machines. The types
//! follow the PMIx standard's ABI.

#![allow(unsafe_code)]

use super::library::PmixLibrary;
use super::{MpiWorld, aborted};
use crate::wire::{Fence, FromPart, Outbox, TaskEvent};
use anyhow::ensure;
use libloading::os::unix::Library;
use parking_lot::Mutex;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::path::Path;
use std::ptr::{null, null_mut};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};

type Status = c_int;
const SUCCESS: Status = 0;
/// The call is complete, and no callback follows.
const DONE: Status = -157;
const ALL_RANKS: u32 = u32::MAX - 1;

type Opaque = *mut c_void;
type Completion = unsafe extern "C" fn(Status, Opaque);
type FenceCompletion =
    unsafe extern "C" fn(Status, *const u8, usize, Opaque, unsafe extern "C" fn(Opaque), Opaque);

#[repr(C)]
struct Process {
    namespace: [u8; 256],
    rank: u32,
}

#[repr(C)]
struct Info {
    key: [u8; 512],
    flags: u32,
    value: Value,
}

#[repr(C)]
struct Value {
    kind: u16,
    data: Data,
}

#[repr(C)]
union Data {
    short: u16,
    number: u32,
    pointer: *const c_void,
    largest: [usize; 3],
}

#[repr(C)]
struct Array {
    kind: u16,
    length: usize,
    items: *const Info,
}

fn padded<const N: usize>(text: &str) -> [u8; N] {
    std::array::from_fn(|at| text.as_bytes().get(at).copied().filter(|_| at + 1 < N).unwrap_or(0))
}

/// The values are leaked: the library may keep them, and this process serves one step.
impl Info {
    fn new(key: &str, kind: u16, data: Data) -> Info {
        Info { key: padded(&format!("pmix.{key}")), flags: 0, value: Value { kind, data } }
    }

    fn text(key: &str, text: &str) -> Info {
        Info::new(
            key,
            3,
            Data { pointer: CString::new(text).unwrap_or_default().into_raw().cast() },
        )
    }

    fn short(key: &str, short: u16) -> Info {
        Info::new(key, 13, Data { short })
    }

    fn number(key: &str, number: u32) -> Info {
        Info::new(key, 14, Data { number })
    }

    fn rank(key: &str, number: u32) -> Info {
        Info::new(key, 40, Data { number })
    }

    fn list(key: &str, items: Vec<Info>) -> Info {
        let array = Array { kind: 24, length: items.len(), items: items.leak().as_ptr() };
        Info::new(key, 39, Data { pointer: Box::into_raw(Box::new(array)).cast() })
    }
}

/// The channel to the launcher. It is global, because the library's callbacks have no context
/// argument for it.
static LAUNCHER: OnceLock<Arc<Outbox<FromPart>>> = OnceLock::new();
/// The ranks of each open fence, its callback, and the address of that callback's context.
static FENCES: Mutex<Vec<(Vec<u32>, FenceCompletion, usize)>> = Mutex::new(Vec::new());

pub struct Server {
    library: &'static Library,
    namespace: [u8; 256],
}

impl Server {
    /// Starts the server. The library keeps its files in `folder`.
    pub fn start(
        PmixLibrary { library, .. }: PmixLibrary,
        world: &MpiWorld,
        folder: &Path,
        launcher: &Arc<Outbox<FromPart>>,
    ) -> anyhow::Result<Server> {
        type Init = unsafe extern "C" fn(*const *const (), *const Info, usize) -> Status;
        type Register = unsafe extern "C" fn(
            *const u8,
            c_int,
            *const Info,
            usize,
            Completion,
            Opaque,
        ) -> Status;

        // Leak the library, because its threads run until the process ends.
        let server =
            Server { library: Box::leak(Box::new(library)), namespace: padded(&world.name) };
        LAUNCHER.get_or_init(|| Arc::clone(launcher));
        std::fs::create_dir_all(folder)?;
        let folder = folder.to_string_lossy();

        // Oversized, because later versions of PMIx have more callbacks.
        let callbacks = Box::leak(Box::new([null(); 128]));
        callbacks[..4].copy_from_slice(&[
            on_connected as *const (),
            on_finalized as _,
            on_abort as _,
            on_fence as _,
        ]);

        let own = [
            Info::text("srvr.tmpdir", &folder),
            Info::text("hname", &world.hosts[world.own_part as usize]),
        ];
        let job = describe(world, &folder);
        let ranks = c_int::try_from(world.ranks_of(world.own_part).count())?;

        // SAFETY: the functions have these types in every version, and the arrays outlive the
        // calls.
        unsafe {
            let status = server.library.get::<Init>(b"PMIx_server_init")?(
                callbacks.as_ptr(),
                own.as_ptr(),
                own.len(),
            );
            ensure!(status == SUCCESS, "PMIx_server_init has failed with {status}");

            let register = server.library.get::<Register>(b"PMIx_server_register_nspace")?;
            complete(|done, context| {
                register(server.namespace.as_ptr(), ranks, job.as_ptr(), job.len(), done, context)
            })?;
        }
        Ok(server)
    }

    /// Registers a rank, and returns the environment variables with which the rank connects to this
    /// server.
    pub fn admit(&self, rank: u32) -> anyhow::Result<Vec<(String, String)>> {
        type Register =
            unsafe extern "C" fn(&Process, u32, u32, Opaque, Completion, Opaque) -> Status;
        type SetUp = unsafe extern "C" fn(&Process, &mut *const *const c_char) -> Status;

        let process = Process { namespace: self.namespace, rank };
        let mut next = null();
        let mut all = Vec::new();

        // SAFETY: as in `start`. The library returns an array of strings that ends with null.
        unsafe {
            let register = self.library.get::<Register>(b"PMIx_server_register_client")?;
            complete(|done, context| {
                register(&process, libc::geteuid(), libc::getegid(), null_mut(), done, context)
            })?;

            let status = self.library.get::<SetUp>(b"PMIx_server_setup_fork")?(&process, &mut next);
            ensure!(
                status == SUCCESS && !next.is_null(),
                "PMIx_server_setup_fork has failed with {status}"
            );

            while !(*next).is_null() {
                let text = CStr::from_ptr(*next).to_string_lossy();
                all.extend(
                    text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())),
                );
                next = next.add(1);
            }
        }
        Ok(all)
    }
}

/// The facts about a job that Open MPI asks for.
fn describe(world: &MpiWorld, folder: &str) -> Vec<Info> {
    let listed =
        |part: u32| world.ranks_of(part).map(|rank| rank.to_string()).collect::<Vec<_>>().join(",");
    let size = world.parts.len() as u32;
    let nodes = world.hosts.len() as u32;
    let own: Vec<u32> = world.ranks_of(world.own_part).collect();

    let mut all = vec![
        Info::text("jobid", &world.name),
        Info::text("tmpdir", folder),
        Info::text("nsdir", folder),
        Info::number("univ.size", size),
        Info::number("job.size", size),
        Info::number("max.size", size),
        Info::number("job.napps", 1),
        Info::number("nodeid", world.own_part),
        Info::number("local.size", own.len() as u32),
        Info::number("node.size", own.len() as u32),
        Info::text("nmap", &world.hosts.join(",")),
        Info::text("pmap", &(0..nodes).map(listed).collect::<Vec<_>>().join(";")),
        Info::text("lpeers", &listed(world.own_part)),
        Info::rank("lldr", own.first().copied().unwrap_or(0)),
    ];

    for (part, host) in (0..).zip(&world.hosts) {
        for (local, rank) in (0..).zip(world.ranks_of(part)) {
            let facts = vec![
                Info::rank("rank", rank),
                Info::rank("grank", rank),
                Info::rank("apprank", rank),
                Info::number("appnum", 0),
                Info::short("lrank", local),
                Info::short("nrank", local),
                Info::number("nodeid", part),
                Info::text("hname", host),
            ];
            all.push(Info::list("pdata", facts));
        }
    }
    all
}

/// Makes a call of the library, and waits for its callback.
fn complete(call: impl FnOnce(Completion, Opaque) -> Status) -> anyhow::Result<()> {
    unsafe extern "C" fn done(status: Status, context: Opaque) {
        // SAFETY: the context is the box from below, and the library calls back once.
        let _ = unsafe { Box::from_raw(context.cast::<SyncSender<Status>>()) }.send(status);
    }

    let (sender, result) = sync_channel::<Status>(1);
    let status = match call(done, Box::into_raw(Box::new(sender)).cast()) {
        SUCCESS => result.recv()?,
        status => status,
    };
    ensure!([SUCCESS, DONE].contains(&status), "the library has refused the step with {status}");
    Ok(())
}

fn tell(message: FromPart) {
    if let Some(launcher) = LAUNCHER.get() {
        launcher.send(message);
    }
}

extern "C" fn on_connected(
    process: &Process,
    _: Opaque,
    _: Option<Completion>,
    _: Opaque,
) -> Status {
    tell(FromPart::Task(process.rank, TaskEvent::Joined));
    DONE
}

extern "C" fn on_finalized(
    process: &Process,
    _: Opaque,
    _: Option<Completion>,
    _: Opaque,
) -> Status {
    tell(FromPart::Task(process.rank, TaskEvent::Finalized));
    DONE
}

extern "C" fn on_abort(
    process: &Process,
    _: Opaque,
    code: c_int,
    _message: *const c_char,
    _others: *const Process,
    _: usize,
    _: Option<Completion>,
    _: Opaque,
) -> Status {
    tell(FromPart::Task(process.rank, aborted(code.to_le_bytes()[0])));
    DONE
}

unsafe extern "C" fn on_fence(
    processes: *const Process,
    count: usize,
    _: *const Info,
    _: usize,
    data: *const u8,
    length: usize,
    done: FenceCompletion,
    context: Opaque,
) -> Status {
    // SAFETY: the library passes arrays of these lengths.
    let (mut ranks, data): (Vec<u32>, Vec<u8>) = unsafe {
        (
            (0..count).map(|at| (*processes.add(at)).rank).collect(),
            (0..length).map(|at| *data.add(at)).collect(),
        )
    };

    ranks.sort_unstable();
    if ranks.contains(&ALL_RANKS) {
        ranks.clear();
    }

    FENCES.lock().push((ranks.clone(), done, context.expose_provenance()));
    tell(FromPart::Fence(Fence { ranks, data }));
    SUCCESS
}

/// Hands the data of all machines to the library.
pub fn leave_fence(Fence { ranks, data }: Fence) {
    unsafe extern "C" fn release(data: Opaque) {
        // SAFETY: this is the box from below, and the library releases it once.
        drop(unsafe { Box::from_raw(data.cast::<Vec<u8>>()) });
    }

    let Some((_, done, context)) = FENCES.lock().extract_if(.., |(open, ..)| *open == ranks).next()
    else {
        return;
    };

    let start = if data.is_empty() { null() } else { data.as_ptr() };
    let length = data.len();
    let context = std::ptr::with_exposed_provenance_mut(context);
    // SAFETY: the callback and its context are the library's, for one call from any thread. The
    // data lives until `release`.
    unsafe { done(SUCCESS, start, length, context, release, Box::into_raw(Box::new(data)).cast()) }
}
