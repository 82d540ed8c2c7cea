//! The child process itself: becomes the user, and answers requests on its standard input until the
//! worker closes that.

use super::wire::{self, BlockLength, ChildIdentity, ChildMessage, ChildRequest, TreeName};
use crate::users::output_files;
use lote_shared::chunks::Manifest;
use lote_shared::snapshots::archive::{self, TreeBlockReader};
use lote_shared::snapshots::index::TreeIndex;
use lote_shared::snapshots::write_back::{LedgerCache, WriteBack};
use lote_types::protocol::results_delivery::Delivery;
use lote_types::protocol::snapshot_results::DeliveryRequest;
use rustix::process::{DumpableBehavior, Gid, Uid};
use rustix::thread;
use std::ffi::CStr;
use std::io::{self, Read, Seek};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;

/// Runs the child. The process must have one thread, because the calls that give up root act on one
/// thread.
pub fn serve() -> io::Result<()> {
    let stream = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    become_user(wire::receive(&stream)?, c"lote-files")?;

    let mut deliveries = DeliveryCache::default();
    while let Ok(request) = wire::receive(&stream) {
        let as_output = |answer: io::Result<String>| {
            ChildMessage::Output(answer.map_err(|error| error.to_string()))
        };

        let answer = match request {
            ChildRequest::Deliver { folder, order } => {
                let outcomes = deliveries.write(&stream, Path::new(&folder), &order);
                ChildMessage::Delivered(
                    outcomes.unwrap_or_else(|error| vec![Err(error.to_string())]),
                )
            }
            ChildRequest::ReadEnd { path } => as_output(output_files::read_tail(&path, None)),
            ChildRequest::Append { path, line } => {
                as_output(output_files::append(&path, None, &line).map(|()| String::new()))
            }
        };
        wire::send(&stream, &answer)?;
    }
    Ok(())
}

pub fn become_user(identity: ChildIdentity, process_name: &CStr) -> io::Result<()> {
    // Leave the worker's terminal, which `/dev/tty` would name.
    rustix::process::setsid()?;
    thread::set_name(process_name)?;

    if let Some((credentials, groups)) = identity {
        let groups: Vec<Gid> =
            groups.into_iter().chain([credentials.also]).map(Gid::from_raw).collect();
        let group = Gid::from_raw(credentials.group);
        let user = Uid::from_raw(credentials.user);
        thread::set_thread_groups(&groups)?;
        thread::set_thread_res_gid(group, group, group)?;
        thread::set_thread_res_uid(user, user, user)?;
    }

    thread::set_no_new_privs(true)?;
    Ok(rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// What the next order for the same folder can use again.
#[derive(Default)]
struct DeliveryCache {
    ledger: LedgerCache,
    snapshot: Option<(TreeIndex, String)>,
}

impl DeliveryCache {
    fn write(
        &mut self,
        stream: &UnixStream,
        folder: &Path,
        order: &DeliveryRequest,
    ) -> io::Result<Vec<Result<Delivery, String>>> {
        if let Some((id, content)) = &order.snapshot
            && self.snapshot.as_ref().is_none_or(|(_, cached_id)| cached_id != id)
        {
            self.snapshot =
                archive::open_sent(&mut tree_reader(stream, TreeName::Snapshot, content), id)?
                    .map(|index| (index, id.clone()));
        }
        let snapshot = order.snapshot.as_ref().and(self.snapshot.as_ref()).map(|(index, _)| index);

        let mut destination = WriteBack::open(folder, &order.target, snapshot, &mut self.ledger)?;
        let mut outcomes = Vec::new();
        for (number, (origin, content)) in order.results.iter().enumerate() {
            let outcome =
                destination.write(tree_reader(stream, TreeName::Result(number), content), origin);
            let has_failed = outcome.is_err();
            outcomes.push(outcome.map_err(|error| error.to_string()));
            if has_failed {
                break;
            }
        }

        destination.sync()?;
        Ok(outcomes)
    }
}

fn tree_reader(mut stream: &UnixStream, tree: TreeName, content: &Manifest) -> impl Read + Seek {
    TreeBlockReader::new(content.length, move |offset| {
        wire::send(stream, &ChildMessage::Read { tree, offset })?;
        let length = wire::receive::<BlockLength>(stream)?.map_err(io::Error::other)?;

        let mut block = vec![0; length];
        stream.read_exact(&mut block)?;
        Ok(block)
    })
}
