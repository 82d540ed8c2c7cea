//! The requests about a node's output that only the node's actor can answer, because it knows which
//! tasks have ended.

use actix::{Actor, Addr, Context, Handler, Message, Recipient};
use lote_types::model::OldOutput;
use lote_types::protocol::output_archives::StoringProgress;

/// See [`lote_types::protocol::files::NodeFileOperation::StoreOutput`].
#[derive(Debug, Message)]
#[rtype(result = "StoringProgress")]
pub(crate) struct StoreOutput {
    pub request: u64,
    pub is_forced: bool,
}

#[derive(Debug, Message)]
#[rtype(result = "Option<OldOutput>")]
pub(crate) struct FindOldestOutput;

/// Is answered once the directory has been deleted.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) struct DeleteOldestOutput;

#[derive(Debug, Clone)]
pub(crate) struct NodeOutput {
    pub store: Recipient<StoreOutput>,
    pub find_oldest: Recipient<FindOldestOutput>,
    pub delete_oldest: Recipient<DeleteOldestOutput>,
}

impl NodeOutput {
    pub fn of<A>(actor: &Addr<A>) -> NodeOutput
    where
        A: Actor<Context = Context<A>>,
        A: Handler<StoreOutput> + Handler<FindOldestOutput> + Handler<DeleteOldestOutput>,
    {
        NodeOutput {
            store: actor.clone().recipient(),
            find_oldest: actor.clone().recipient(),
            delete_oldest: actor.clone().recipient(),
        }
    }
}
