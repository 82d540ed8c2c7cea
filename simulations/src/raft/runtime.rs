//! openraft's runtime for the simulation: tokio with one thread and a paused clock, random numbers
//! from the seed, and every task part of a *process* that can be frozen and killed.

use crate::world::{Random, RandomStream};
use openraft::{AsyncRuntime, OptionalSend, TokioInstant, TokioRuntime};
use parking_lot::Mutex;
use rand_core_06::{Error, RngCore, impls};
use std::cell::RefCell;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::task::{AbortHandle, JoinHandle};

/// How many polls per million yield to other tasks first, to vary the scheduling order.
const YIELDS_PER_MILLION: u32 = 60_000;

openraft::declare_raft_types!(
    /// openraft as the coordinator uses it, on this runtime.
    pub TypeConfig:
        D = lote_coordinator::replication::Payload,
        R = lote_coordinator::replication::Replies,
        NodeId = lote_coordinator::replication::MemberId,
        Node = lote_coordinator::replication::RaftMember,
        Entry = openraft::Entry<TypeConfig>,
        SnapshotData = lote_coordinator::replication::SnapshotFile,
        Responder = openraft::impls::OneshotResponder<TypeConfig>,
        AsyncRuntime = SimulatedRuntime,
);

thread_local! {
    /// The process whose task is being polled.
    static CURRENT: RefCell<Option<RaftProcess>> = const { RefCell::new(None) };
}

/// A handle to one run of a member's process. Clones refer to the same process.
#[derive(Clone)]
pub struct RaftProcess(Arc<Mutex<RaftProcessState>>);

struct RaftProcessState {
    random: Random,
    rng: RandomStream,
    is_dead: bool,
    /// The wakers of the tasks that wait for the process to resume; `None` unless the process is
    /// frozen.
    frozen: Option<Vec<Waker>>,
    tasks: Vec<AbortHandle>,
    spawned: u64,
}

impl RaftProcess {
    pub fn new(random: Random, member: u64, start_number: u64) -> RaftProcess {
        let random = Random::new(random.stream("process", &[member, start_number]).number());
        let rng = random.stream("raft", &[]);
        let inner = RaftProcessState {
            random,
            rng,
            is_dead: false,
            frozen: None,
            tasks: Vec::new(),
            spawned: 0,
        };
        RaftProcess(Arc::new(Mutex::new(inner)))
    }

    pub fn spawn<F>(&self, future: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let yield_rng = {
            let mut inner = self.0.lock();
            inner.spawned += 1;
            inner.random.stream("order", &[inner.spawned])
        };
        let task = tokio::spawn(ProcessTask {
            process: self.clone(),
            yield_rng,
            future: Some(Box::pin(future)),
        });
        self.0.lock().tasks.push(task.abort_handle());
        task
    }

    /// Stops all tasks of the process. Their resources are dropped before simulated time advances.
    pub fn kill(&self) {
        let mut inner = self.0.lock();
        inner.is_dead = true;
        std::mem::take(&mut inner.tasks).iter().for_each(AbortHandle::abort);
    }

    pub fn is_dead(&self) -> bool {
        self.0.lock().is_dead
    }

    /// Suspends all tasks of the process until [`RaftProcess::thaw`].
    pub fn freeze(&self) {
        self.0.lock().frozen.get_or_insert_default();
    }

    pub fn thaw(&self) {
        let wakers = self.0.lock().frozen.take();
        wakers.into_iter().flatten().for_each(Waker::wake);
    }
}

struct ProcessTask<F> {
    process: RaftProcess,
    yield_rng: RandomStream,
    future: Option<Pin<Box<F>>>,
}

impl<F: Future> Future for ProcessTask<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        {
            let mut inner = self.process.0.lock();
            if inner.is_dead {
                drop(inner);
                self.future = None;
                return Poll::Pending;
            }
            if let Some(wakers) = &mut inner.frozen {
                wakers.push(context.waker().clone());
                return Poll::Pending;
            }
        }

        if self.yield_rng.chance(YIELDS_PER_MILLION) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }

        let previous = CURRENT.replace(Some(self.process.clone()));
        let polled = match &mut self.future {
            Some(future) => future.as_mut().poll(context),
            None => Poll::Pending,
        };
        CURRENT.set(previous);
        polled
    }
}

/// A random number generator that draws from the current process's seeded stream.
#[derive(Debug)]
pub struct ProcessRng;

impl RngCore for ProcessRng {
    fn next_u32(&mut self) -> u32 {
        self.next_u64() as u32
    }

    fn next_u64(&mut self) -> u64 {
        // A current process is always set here: only openraft's core draws numbers, and it runs as
        // a task of a process.
        CURRENT.with_borrow(|process| {
            process.as_ref().map_or(0, |process| process.0.lock().rng.number())
        })
    }

    fn fill_bytes(&mut self, out: &mut [u8]) {
        impls::fill_bytes_via_next(self, out);
    }

    fn try_fill_bytes(&mut self, out: &mut [u8]) -> Result<(), Error> {
        self.fill_bytes(out);
        Ok(())
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct SimulatedRuntime;

type Tokio = TokioRuntime;

impl AsyncRuntime for SimulatedRuntime {
    type JoinError = <Tokio as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <Tokio as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <Tokio as AsyncRuntime>::Sleep;
    type Instant = TokioInstant;
    type TimeoutError = <Tokio as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <Tokio as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = ProcessRng;
    type OneshotSender<T: OptionalSend> = <Tokio as AsyncRuntime>::OneshotSender<T>;
    type OneshotReceiver<T: OptionalSend> = <Tokio as AsyncRuntime>::OneshotReceiver<T>;
    type OneshotReceiverError = <Tokio as AsyncRuntime>::OneshotReceiverError;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        match CURRENT.with_borrow(Clone::clone) {
            Some(process) => process.spawn(future),
            None => tokio::spawn(future),
        }
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Tokio::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Tokio::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        Tokio::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        Tokio::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        Tokio::is_panic(join_error)
    }

    fn thread_rng() -> ProcessRng {
        ProcessRng
    }

    fn oneshot<T>() -> (Self::OneshotSender<T>, Self::OneshotReceiver<T>)
    where
        T: OptionalSend,
    {
        Tokio::oneshot()
    }
}
