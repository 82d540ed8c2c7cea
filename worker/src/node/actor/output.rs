//! Stores the node's output before it leaves, and gives up old output to make room.
//!
//! A command that removes nodes first requests an upload, which has no time limit, and goes on only
//! if that succeeds. Every removal then ends with the final upload, of whatever is still missing.

use super::NodeActor;
use crate::node::output_upload::OutputUpload;
use crate::node::state_machine::NodeMachine;
use crate::node_files::output_requests::{DeleteOldestOutput, FindOldestOutput, StoreOutput};
use actix::{
    ActorFutureExt, AsyncContext, Context, Handler, Message, ResponseFuture, SpawnHandle,
    WrapFuture,
};
use futures::FutureExt;
use futures::future::{LocalBoxFuture, OptionFuture, Shared};
use lote_types::model::OldOutput;
use lote_types::protocol::output_archives::StoringProgress;
use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// How long a node stays after the order to leave, for its results and its output together.
const LEAVING_TIME_MAX: Duration = Duration::from_secs(15 * 60);
/// How long a request waits for its upload before it is told to ask again.
const ANSWER_DELAY_MAX: Duration = Duration::from_secs(1);
/// A user waits for a requested upload, and should soon hear why it fails.
const REQUESTED_RETRIES: u32 = 2;
const REQUESTS_MAX: usize = 4;

type SharedUpload = Shared<LocalBoxFuture<'static, Result<(), String>>>;

#[derive(Default)]
pub(super) struct OutputState {
    /// The latest requests, each with its number.
    requested: VecDeque<(u64, SharedUpload, SpawnHandle)>,
    final_upload: Option<SharedUpload>,
    deadline: Option<Instant>,
    /// When an operator last forced a removal that includes this node.
    forced_at: Rc<Cell<Option<Instant>>>,
    pub last_removal: Option<JoinHandle<()>>,
}

impl OutputState {
    /// When the final upload is given up. The first call starts the clock.
    pub fn deadline(&mut self) -> Instant {
        *self.deadline.get_or_insert_with(|| Instant::now() + LEAVING_TIME_MAX)
    }
}

/// Asks a node of a stopping temporary worker whether its final upload is over.
#[derive(Debug, Message)]
#[rtype(result = "bool")]
pub(crate) struct HasStoredOutput {
    pub may_begin: bool,
}

impl NodeActor {
    pub(super) fn store_output_and_wipe(&mut self, ctx: &mut Context<Self>) {
        let upload = self.final_upload(ctx);
        ctx.spawn(upload.into_actor(self).map(|_, actor, ctx| actor.wipe(ctx)));
    }

    fn final_upload(&mut self, ctx: &mut Context<Self>) -> SharedUpload {
        if let Some(upload) = &self.output.final_upload {
            return upload.clone();
        }
        for (.., handle) in self.output.requested.drain(..) {
            ctx.cancel_future(handle);
        }

        let forced_at = Rc::clone(&self.output.forced_at);
        let may_retry = move || forced_at.get().is_none_or(|at| at.elapsed() > LEAVING_TIME_MAX);
        let uploading = self.output_upload(true).run(may_retry);
        let limited = tokio::time::timeout_at(self.output.deadline(), uploading);

        let upload = async move {
            let result = limited.await.unwrap_or_else(|_| Err("the time is up".to_owned()));
            if let Err(reason) = &result {
                tracing::warn!(reason, "a node leaves without having stored all its output");
            }
            result
        };
        let (upload, _) = self.start_upload(upload, ctx);
        self.output.final_upload.insert(upload).clone()
    }

    fn requested_upload(&mut self, request: u64, ctx: &mut Context<Self>) -> SharedUpload {
        let known = self.output.requested.iter().find(|(number, ..)| *number == request);
        let known = known.map(|(_, upload, _)| upload).or(self.output.final_upload.as_ref());
        if let Some(upload) = known {
            return upload.clone();
        }

        let mut retries = 0..REQUESTED_RETRIES;
        let uploading = self.output_upload(false).run(move || retries.next().is_some());
        let (upload, handle) = self.start_upload(uploading, ctx);

        self.output.requested.push_back((request, upload.clone(), handle));
        if self.output.requested.len() > REQUESTS_MAX
            && let Some((.., oldest)) = self.output.requested.pop_front()
        {
            ctx.cancel_future(oldest);
        }
        upload
    }

    fn output_upload(&self, is_final: bool) -> OutputUpload {
        OutputUpload {
            host: Arc::clone(&self.host),
            packs: Arc::clone(&self.packs),
            node: self.node(),
            tasks: self.machine.tasks_with_output(),
            is_final,
        }
    }

    /// Keeps the upload going while no one waits for it.
    fn start_upload(
        &self,
        upload: impl Future<Output = Result<(), String>> + 'static,
        ctx: &mut Context<Self>,
    ) -> (SharedUpload, SpawnHandle) {
        let upload = upload.boxed_local().shared();
        let handle = ctx.spawn(FutureExt::map(upload.clone(), drop).into_actor(self));
        (upload, handle)
    }
}

impl Handler<StoreOutput> for NodeActor {
    type Result = ResponseFuture<StoringProgress>;

    fn handle(&mut self, message: StoreOutput, ctx: &mut Self::Context) -> Self::Result {
        if message.is_forced {
            self.output.forced_at.set(Some(Instant::now()));
            return Box::pin(async { StoringProgress::Running });
        }

        let upload = self.requested_upload(message.request, ctx);
        Box::pin(async move {
            match tokio::time::timeout(ANSWER_DELAY_MAX, upload).await {
                Ok(Ok(())) => StoringProgress::Stored,
                Ok(Err(reason)) => StoringProgress::Failed(reason),
                Err(_) => StoringProgress::Running,
            }
        })
    }
}

impl Handler<HasStoredOutput> for NodeActor {
    type Result = bool;

    fn handle(&mut self, message: HasStoredOutput, ctx: &mut Self::Context) -> bool {
        if !message.may_begin && self.output.final_upload.is_none() {
            return true;
        }
        self.final_upload(ctx).peek().is_some()
    }
}

impl Handler<FindOldestOutput> for NodeActor {
    type Result = Option<OldOutput>;

    fn handle(&mut self, _: FindOldestOutput, _: &mut Self::Context) -> Option<OldOutput> {
        self.machine.oldest_output(self.host.clock.now())
    }
}

impl Handler<DeleteOldestOutput> for NodeActor {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, _: DeleteOldestOutput, ctx: &mut Self::Context) -> Self::Result {
        self.step(ctx, NodeMachine::delete_oldest_output);
        let removal = OptionFuture::from(self.output.last_removal.take());
        Box::pin(async move { drop(removal.await) })
    }
}
