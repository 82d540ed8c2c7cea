//! Serves the ranks of Open MPI through the machine's `libpmix`, which is loaded when a step
//! starts.
//!
//! The library implements the protocol, and calls back for operations that span machines. The types
//! follow the PMIx standard's ABI.

#![allow(unsafe_code)]

use super::load_pmix::PmixLibrary;
use super::{MpiWorld, aborted};
use crate::wire::{FromPart, MessageSender, PmixFence, RankEvent};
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
const OPERATION_SUCCEEDED: Status = -157;
const ALL_RANKS: u32 = u32::MAX - 1;

type Opaque = *mut c_void;
type Completion = unsafe extern "C" fn(Status, Opaque);
type FenceCompletion =
    unsafe extern "C" fn(Status, *const u8, usize, Opaque, unsafe extern "C" fn(Opaque), Opaque);

#[repr(C)]
struct PmixProc {
    namespace: [u8; 256],
    rank: u32,
}

#[repr(C)]
struct PmixInfo {
    key: [u8; 512],
    flags: u32,
    value: PmixValue,
}

#[repr(C)]
struct PmixValue {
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
struct PmixDataArray {
    kind: u16,
    length: usize,
    items: *const PmixInfo,
}

fn padded<const N: usize>(text: &str) -> [u8; N] {
    std::array::from_fn(|index| {
        text.as_bytes().get(index).copied().filter(|_| index + 1 < N).unwrap_or(0)
    })
}

/// The values are leaked: the library may keep them, and this process serves one step.
impl PmixInfo {
    fn new(key: &str, kind: u16, data: Data) -> PmixInfo {
        PmixInfo { key: padded(&format!("pmix.{key}")), flags: 0, value: PmixValue { kind, data } }
    }

    fn text(key: &str, text: &str) -> PmixInfo {
        PmixInfo::new(
            key,
            3,
            Data { pointer: CString::new(text).unwrap_or_default().into_raw().cast() },
        )
    }

    fn short(key: &str, short: u16) -> PmixInfo {
        PmixInfo::new(key, 13, Data { short })
    }

    fn number(key: &str, number: u32) -> PmixInfo {
        PmixInfo::new(key, 14, Data { number })
    }

    fn rank(key: &str, number: u32) -> PmixInfo {
        PmixInfo::new(key, 40, Data { number })
    }

    fn list(key: &str, items: Vec<PmixInfo>) -> PmixInfo {
        let array = PmixDataArray { kind: 24, length: items.len(), items: items.leak().as_ptr() };
        PmixInfo::new(key, 39, Data { pointer: Box::into_raw(Box::new(array)).cast() })
    }
}

/// The channel to the launcher. It is global, because the library's callbacks have no context
/// argument for it.
static LAUNCHER: OnceLock<Arc<MessageSender<FromPart>>> = OnceLock::new();
/// The ranks of each open fence, its callback, and the address of that callback's context.
static FENCES: Mutex<Vec<(Vec<u32>, FenceCompletion, usize)>> = Mutex::new(Vec::new());

pub struct PmixServer {
    library: &'static Library,
    namespace: [u8; 256],
}

impl PmixServer {
    /// Starts the server. The library keeps its files in `folder`.
    pub fn start(
        PmixLibrary { library, .. }: PmixLibrary,
        world: &MpiWorld,
        folder: &Path,
        launcher: &Arc<MessageSender<FromPart>>,
    ) -> anyhow::Result<PmixServer> {
        type Init = unsafe extern "C" fn(*const *const (), *const PmixInfo, usize) -> Status;
        type Register = unsafe extern "C" fn(
            *const u8,
            c_int,
            *const PmixInfo,
            usize,
            Completion,
            Opaque,
        ) -> Status;

        // Leak the library, because its threads run until the process ends.
        let server =
            PmixServer { library: Box::leak(Box::new(library)), namespace: padded(&world.name) };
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

        let server_info = [
            PmixInfo::text("srvr.tmpdir", &folder),
            PmixInfo::text("hname", &world.hosts[world.own_part as usize]),
        ];
        let job_info = job_infos(world, &folder);
        let ranks = c_int::try_from(world.ranks_of(world.own_part).count())?;

        // SAFETY: the functions have these types in every version, and the arrays outlive the
        // calls.
        unsafe {
            let status = server.library.get::<Init>(b"PMIx_server_init")?(
                callbacks.as_ptr(),
                server_info.as_ptr(),
                server_info.len(),
            );
            ensure!(status == SUCCESS, "PMIx_server_init failed with status {status}");

            let register = server.library.get::<Register>(b"PMIx_server_register_nspace")?;
            call_and_wait(|done, context| {
                register(
                    server.namespace.as_ptr(),
                    ranks,
                    job_info.as_ptr(),
                    job_info.len(),
                    done,
                    context,
                )
            })?;
        }
        Ok(server)
    }

    /// Registers a rank, and returns the environment variables with which the rank connects to this
    /// server.
    pub fn admit(&self, rank: u32) -> anyhow::Result<Vec<(String, String)>> {
        type Register =
            unsafe extern "C" fn(&PmixProc, u32, u32, Opaque, Completion, Opaque) -> Status;
        type SetUp = unsafe extern "C" fn(&PmixProc, &mut *const *const c_char) -> Status;

        let process = PmixProc { namespace: self.namespace, rank };
        let mut next = null();
        let mut variables = Vec::new();

        // SAFETY: as in `start`. The library returns an array of strings that ends with null.
        unsafe {
            let register = self.library.get::<Register>(b"PMIx_server_register_client")?;
            call_and_wait(|done, context| {
                register(&process, libc::geteuid(), libc::getegid(), null_mut(), done, context)
            })?;

            let status = self.library.get::<SetUp>(b"PMIx_server_setup_fork")?(&process, &mut next);
            ensure!(
                status == SUCCESS && !next.is_null(),
                "PMIx_server_setup_fork failed with status {status}"
            );

            while !(*next).is_null() {
                let text = CStr::from_ptr(*next).to_string_lossy();
                variables.extend(
                    text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())),
                );
                next = next.add(1);
            }
        }
        Ok(variables)
    }
}

/// The facts about a job that Open MPI asks for.
fn job_infos(world: &MpiWorld, folder: &str) -> Vec<PmixInfo> {
    let rank_list =
        |part: u32| world.ranks_of(part).map(|rank| rank.to_string()).collect::<Vec<_>>().join(",");
    let size = world.parts.len() as u32;
    let nodes = world.hosts.len() as u32;
    let local_ranks: Vec<u32> = world.ranks_of(world.own_part).collect();

    let mut infos = vec![
        PmixInfo::text("jobid", &world.name),
        PmixInfo::text("tmpdir", folder),
        PmixInfo::text("nsdir", folder),
        PmixInfo::number("univ.size", size),
        PmixInfo::number("job.size", size),
        PmixInfo::number("max.size", size),
        PmixInfo::number("job.napps", 1),
        PmixInfo::number("nodeid", world.own_part),
        PmixInfo::number("local.size", local_ranks.len() as u32),
        PmixInfo::number("node.size", local_ranks.len() as u32),
        PmixInfo::text("nmap", &world.hosts.join(",")),
        PmixInfo::text("pmap", &(0..nodes).map(rank_list).collect::<Vec<_>>().join(";")),
        PmixInfo::text("lpeers", &rank_list(world.own_part)),
        PmixInfo::rank("lldr", local_ranks.first().copied().unwrap_or(0)),
    ];

    for (part, host) in (0..).zip(&world.hosts) {
        for (local, rank) in (0..).zip(world.ranks_of(part)) {
            let rank_info = vec![
                PmixInfo::rank("rank", rank),
                PmixInfo::rank("grank", rank),
                PmixInfo::rank("apprank", rank),
                PmixInfo::number("appnum", 0),
                PmixInfo::short("lrank", local),
                PmixInfo::short("nrank", local),
                PmixInfo::number("nodeid", part),
                PmixInfo::text("hname", host),
            ];
            infos.push(PmixInfo::list("pdata", rank_info));
        }
    }
    infos
}

/// Makes a call of the library, and waits for its callback.
fn call_and_wait(call: impl FnOnce(Completion, Opaque) -> Status) -> anyhow::Result<()> {
    unsafe extern "C" fn done(status: Status, context: Opaque) {
        // SAFETY: the context is the box from below, and the library calls back once.
        let _ = unsafe { Box::from_raw(context.cast::<SyncSender<Status>>()) }.send(status);
    }

    let (sender, result) = sync_channel::<Status>(1);
    let status = match call(done, Box::into_raw(Box::new(sender)).cast()) {
        SUCCESS => result.recv()?,
        status => status,
    };
    ensure!(
        [SUCCESS, OPERATION_SUCCEEDED].contains(&status),
        "the PMIx library refused the step with status {status}"
    );
    Ok(())
}

fn send_to_launcher(message: FromPart) {
    if let Some(launcher) = LAUNCHER.get() {
        launcher.send(message);
    }
}

extern "C" fn on_connected(
    process: &PmixProc,
    _: Opaque,
    _: Option<Completion>,
    _: Opaque,
) -> Status {
    send_to_launcher(FromPart::Task(process.rank, RankEvent::Joined));
    OPERATION_SUCCEEDED
}

extern "C" fn on_finalized(
    process: &PmixProc,
    _: Opaque,
    _: Option<Completion>,
    _: Opaque,
) -> Status {
    send_to_launcher(FromPart::Task(process.rank, RankEvent::Finalized));
    OPERATION_SUCCEEDED
}

extern "C" fn on_abort(
    process: &PmixProc,
    _: Opaque,
    code: c_int,
    _message: *const c_char,
    _others: *const PmixProc,
    _: usize,
    _: Option<Completion>,
    _: Opaque,
) -> Status {
    send_to_launcher(FromPart::Task(process.rank, aborted(code.to_le_bytes()[0])));
    OPERATION_SUCCEEDED
}

unsafe extern "C" fn on_fence(
    processes: *const PmixProc,
    count: usize,
    _: *const PmixInfo,
    _: usize,
    data: *const u8,
    length: usize,
    done: FenceCompletion,
    context: Opaque,
) -> Status {
    // SAFETY: the library passes arrays of these lengths.
    let (mut ranks, data): (Vec<u32>, Vec<u8>) = unsafe {
        (
            (0..count).map(|index| (*processes.add(index)).rank).collect(),
            (0..length).map(|index| *data.add(index)).collect(),
        )
    };

    ranks.sort_unstable();
    if ranks.contains(&ALL_RANKS) {
        ranks.clear();
    }

    FENCES.lock().push((ranks.clone(), done, context.expose_provenance()));
    send_to_launcher(FromPart::Fence(PmixFence { ranks, data }));
    SUCCESS
}

/// Hands the data of all machines to the library.
pub(crate) fn leave_fence(PmixFence { ranks, data }: PmixFence) {
    unsafe extern "C" fn release(data: Opaque) {
        // SAFETY: this is the box from below, and the library releases it once.
        drop(unsafe { Box::from_raw(data.cast::<Vec<u8>>()) });
    }

    let Some((_, done, context)) =
        FENCES.lock().extract_if(.., |(fence_ranks, ..)| *fence_ranks == ranks).next()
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
