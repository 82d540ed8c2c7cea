//! Runs the steps of actors so that a panic becomes a message to the parent instead of a silent
//! end, and passes signals between parents and children.

use actix::dev::ToEnvelope;
use actix::{Actor, Addr, Context, Handler, Message, Recipient};
use lote_types::model::PoolKey;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Which step of an actor ran.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ActorStep {
    Started,
    Handler,
    Timer,
}

/// Sent to the supervisor when a group's actor has panicked. The supervisor then drops that
/// instance (generation) of the group.
#[derive(Debug, Clone, actix::Message)]
#[rtype(result = "()")]
pub struct GroupFailed {
    pub pool: PoolKey,
    pub generation: u64,
    pub place: ActorStep,
    pub reason: String,
}

/// Reports the failure of a group's actor to its parent.
#[derive(Debug, Clone)]
pub struct PanicGuard {
    pub pool: PoolKey,
    pub generation: u64,
    pub parent: Recipient<GroupFailed>,
}

impl PanicGuard {
    /// Runs one step. After a panic the actor's own state is not used again: the parent is notified
    /// and drops this instance of the actor.
    pub fn step<A: Actor<Context = Context<A>>>(
        &self,
        step: ActorStep,
        actor: &mut A,
        ctx: &mut Context<A>,
        work: impl FnOnce(&mut A, &mut Context<A>),
    ) {
        if let Err(reason) = catch_panic(|| work(actor, ctx)) {
            self.report(step, reason);
        }
    }

    fn report(&self, step: ActorStep, reason: String) {
        let failed =
            GroupFailed { pool: self.pool, generation: self.generation, place: step, reason };
        #[expect(clippy::disallowed_methods, reason = "the first one ends the failed actor")]
        self.parent.do_send(failed);
    }
}

/// Sends a signal between a parent and its child, even if the mailbox is full. Use it only for
/// signals that must not be lost and whose number is bounded; the caller documents the bound.
/// Messages that hosts or clients can trigger freely must use `send(..).await`, which waits until
/// they are handled.
#[expect(
    clippy::disallowed_methods,
    reason = "the number of these signals is bounded by something else"
)]
pub fn signal<A, M>(address: &Addr<A>, message: M)
where
    A: Handler<M>,
    A::Context: ToEnvelope<A, M>,
    M: Message + Send + 'static,
    M::Result: Send,
{
    address.do_send(message);
}

/// Runs `work`, and turns a panic into an error with the panic's message.
pub fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| {
        let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        text.or_else(|| panic.downcast_ref::<String>().cloned())
            .unwrap_or_else(|| "panic".to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_becomes_its_message() {
        assert_eq!(catch_panic(|| 7), Ok(7));
        assert_eq!(catch_panic(|| -> u8 { panic!("no {}", "luck") }), Err("no luck".to_owned()));
    }
}
