//! Keeps the public paths and method names of the releases working. Lote itself uses none of them.
//!
//! Each module here has the former names of one module of this crate, which imports them hidden.

pub mod root {
    pub use crate::protocol_io as protocol;
    pub use crate::{ca_bundle as trust, machine_id as machine};
    pub use lote_types::{build_name as software, format as words, model, spec, typed, versions};
    pub mod folders {
        pub use crate::snapshots::*;
        pub use crate::snapshots::{
            CONFLICTS_FOLDER as CONFLICTS, PRIVATE_NAMES as PRIVATE, delivery_plan as plan,
            sync_patterns as patterns,
        };
        pub mod archive {
            pub use crate::snapshots::archive::*;
            pub use crate::snapshots::archive::{
                TreeBlockReader as BlockReader, encode_trailer as ending,
            };
        }
        pub mod deliver {
            pub use crate::snapshots::deliver::*;
            pub use crate::snapshots::deliver::{
                ArrivingResult as Arrival, DestinationFolder as Destination,
                EntryWithOffset as Item, FileGrowth as Extension,
            };
        }
        pub mod index {
            pub use crate::snapshots::index::*;
            pub use crate::snapshots::index::{
                EntryContent as Content, TreeEntry as Entry, TreeIndex as Index,
            };
        }
        pub mod ledger {
            pub use crate::snapshots::delivery_ledger::DeliveryLedger as Ledger;
            pub use crate::snapshots::delivery_ledger::*;
        }
        pub mod memory {
            pub use crate::snapshots::in_memory::*;
            pub use crate::snapshots::in_memory::{
                LocatedEntry as Located, SnapshotMerge as Merge,
            };
        }
        pub mod rule {
            pub use crate::snapshots::conflict_rule::*;
            pub use crate::snapshots::conflict_rule::{
                DeliveryVerdict as Verdict, ExistingEntry as Present, PathCase as Case,
                PathState as Found, WriteAccess as Access,
            };
        }
        pub mod write_back {
            pub use crate::snapshots::write_back::folder_identity as identity_of;
            pub use crate::snapshots::write_back::*;
        }
        pub mod writers {
            pub use crate::snapshots::open_writers::WriterDetector as Writers;
        }
    }
    pub mod pass {
        pub use crate::sign_in::*;
        pub use crate::sign_in::{
            CoordinatorUrls as Interfaces, PassRequest as Wish, REQUEST_BYTES_MAX as WISH_MAX,
            RESPONSE_BYTES_MAX as ANSWER_MAX, SOCKET_SUFFIX as SOCKET_END,
            people_socket_name as socket_of_people,
        };
    }
    pub mod turns {
        pub use crate::keyed_lock::KeyedLock as Turns;
    }
}

pub mod blob_list {
    pub use crate::blob_list::{ListingEntry as Entry, ListingPage as Page};
}

pub mod chunks {
    pub use crate::chunks::chunk_lists as list;
    pub use crate::chunks::concatenate as compose;
    pub use crate::chunks::file_trailer as seal;
    pub use crate::chunks::read::{ChunkSpan as Piece, ChunkWalk as Walk};
    pub use crate::chunks::read_from_task_files as borrowed;
    pub use crate::chunks::verify_manifest as check;
    pub use crate::chunks::write::{AsyncFileWriter as Upload, ByteObserver as Tap};
    pub use lote_types::content::hash_tree::ChunkPosition as Position;
    pub use lote_types::content::manifest::ChunkLayout as Tree;
    pub use lote_types::content::tree;
    pub mod arriving {
        pub use crate::chunks::in_flight::{
            InFlightChunks as Arriving, PartialChunk as Partial, TransferGuard as Transfer,
        };
    }
}

pub mod chunks_borrowed {
    pub use crate::chunks::read_from_task_files::TargetFile as Target;
}

pub mod chunks_compose {
    pub use crate::chunks::concatenate::FilePart as Part;
}

pub mod chunks_fetch {
    pub use crate::chunks::fetch::{
        ChunkFetcher as Get, DataClient as Client, fetch_file as bring,
    };
}

pub mod chunks_list {
    pub use crate::chunks::chunk_lists::{
        ChunkListBuilder as Builder, ChunkListEntry as Entry, ChunkListNode as Node,
    };
}

pub mod chunks_read {
    pub use crate::chunks::read::{
        ChunkSpan as Piece, ChunkWalk as Walk, StoredFileReader as Reader,
    };
}

pub mod chunks_store {
    pub use crate::chunks::store::{
        ChunkHold as Hold, ChunkWriteGroup as Group, DiskReservation as Room,
        ListedChunk as Listed, RemoteChunkSource as Elsewhere,
    };
}

pub mod chunks_swarm {
    pub use crate::chunks::swarm::{ChunkPuller as Puller, SourceFailure as Leave};

    use crate::chunks::ChunkStore;
    use crate::chunks::in_flight::InFlightChunks;
    use crate::chunks::swarm::PullServer;
    use crate::network::Protocol;
    use crate::network::rate_limit::RateLimiter;
    use crate::protocol_io::data::DataStreamError;
    use lote_types::protocol::swarm::SwarmRequest;
    use tokio::io::{AsyncRead, AsyncWrite};

    pub async fn serve_pulls<S: AsyncRead + AsyncWrite + Unpin>(
        stream: &mut S,
        store: &ChunkStore,
        in_flight: &InFlightChunks,
        rate_limit: &RateLimiter,
        is_serving: impl Fn() -> bool,
        first: SwarmRequest,
    ) -> Result<(), DataStreamError> {
        let server = PullServer { store, in_flight, rate_limit, protocol: Protocol::Swarm };
        server.serve(stream, is_serving, first).await
    }
}

pub mod chunks_write {
    pub use crate::chunks::write::{AsyncFileWriter as Upload, ByteObserver as Tap};
}

pub mod file_names {
    pub use crate::file_names::{from_text as of_text, safe_relative_path as inside};
}

pub mod file_pattern {
    pub use crate::file_pattern::{
        FileMatch as Match, FilePattern as Pattern, SearchProblem as Obstacle,
        is_within as lies_in, matches_path as fits,
    };
}

pub mod large_files {
    pub use crate::large_files::{
        LargeFile as Large, largest as below, largest_except as below_but,
        largest_files_and_folders as with_folders,
    };
}

pub mod manual {
    pub use crate::manual::{INDEX_PAGE as START, from_checkout as of_this_checkout};
}

pub mod network {
    pub use crate::network::identity::PeerIdentity as Identity;
    pub use crate::network::in_memory_network as memory;
    pub use crate::network::{
        IdleTimeoutStream as Patient, IncomingStreams as Incoming, NetworkConfig as Config,
        PeerStream as Stream, PeerStreamError as StreamError, address_group as neighbourhood,
    };
    pub use lote_types::protocol::members::PeerRole as Role;
    pub mod rate {
        pub use crate::network::rate_limit::RateLimiter as Rate;
    }
}

pub mod network_identity {
    pub use crate::network::identity::PeerIdentity as Identity;
}

pub mod network_memory {
    pub use crate::network::in_memory_network::{
        LinkConditions as Conditions, MemoryNetwork as Fabric,
    };
}

pub mod open_files {
    pub use crate::open_files::{
        ORIGINAL_LIMIT_VARIABLE as VARIABLE, original_limit as before, raise_limit as take_all,
        restore_limit as go_back,
    };
}

pub mod protocol {
    pub use lote_types::protocol::{
        build_report as build, codec, condition, files, folder, host, people,
        results_delivery as delivery, session, snapshot_results as results, storage, swarm, tunnel,
    };
}

pub mod protocol_data {
    pub use crate::protocol_io::data::DataStreamError as StreamError;
}

pub mod voucher {
    pub use crate::voucher::{
        SOCKETS_FOLDER as SOCKETS, VoucherError as Refused, root_socket_name as socket_of_root,
    };
}

/// The former names of methods.
mod methods {
    use crate::chunks::fetch::DataClient;
    use crate::chunks::fetch::upload::{ChunkUpload, SealedChunk};
    use crate::chunks::file_trailer::Seal;
    use crate::chunks::in_flight::PartialChunk;
    use crate::chunks::store::ChunkStore;
    use crate::chunks::store::ChunkWriteGroup;
    use crate::chunks::store::DiskReservation;
    use crate::chunks::store::RemoteChunkSource;
    use crate::chunks::wire_unit::WireUnit;
    use crate::manual::Manual;
    use crate::snapshots::delivery_ledger::{DeliveryLedger, DeliveryRecord};
    use bytes::Bytes;
    use lote_types::content::hash_tree::ChunkId;
    use lote_types::protocol::content_transfer::DataRequest;
    use std::sync::Arc;
    use tokio::io::AsyncRead;
    use tokio::io::AsyncWrite;

    #[doc(hidden)]
    impl ChunkStore {
        pub fn with_elsewhere(&self, elsewhere: Arc<dyn RemoteChunkSource>) -> ChunkStore {
            self.with_remote_source(elsewhere)
        }

        pub fn with_room(self, room: Arc<dyn DiskReservation>) -> ChunkStore {
            self.with_disk_reservation(room)
        }

        pub fn bring(&self, id: ChunkId) -> Result<(), crate::chunks::Error> {
            self.fetch_missing(id)
        }
    }

    #[doc(hidden)]
    impl ChunkWriteGroup {
        pub fn bring(&mut self, id: ChunkId) -> Result<(), crate::chunks::Error> {
            self.fetch_missing(id)
        }
    }

    #[doc(hidden)]
    impl DeliveryLedger {
        pub fn below(&self, folder: &[u8]) -> impl Iterator<Item = (&Vec<u8>, &DeliveryRecord)> {
            let prefix = crate::snapshots::index::join(folder, b"");
            self.records().filter(move |(path, _)| path.starts_with(&prefix))
        }
    }

    #[doc(hidden)]
    impl Manual {
        pub fn carry(self) {
            self.install()
        }

        pub fn carried() -> &'static Manual {
            Self::installed()
        }
    }

    #[doc(hidden)]
    impl<S: AsyncRead + AsyncWrite + Unpin> DataClient<S> {
        pub async fn tell(
            &mut self,
            request: &DataRequest,
        ) -> Result<(), crate::chunks::fetch::Error> {
            self.send_acknowledged(request).await
        }

        pub async fn offer(
            &mut self,
            id: ChunkId,
            bytes: &[u8],
            seal: &Seal,
        ) -> Result<(), crate::chunks::fetch::Error> {
            let mut upload = ChunkUpload::new(self);
            upload.offer(SealedChunk { id, bytes: bytes.to_vec(), seal: seal.clone() }).await?;
            upload.finish().await
        }
    }

    #[doc(hidden)]
    impl PartialChunk {
        pub fn push(&self, index: usize, unit: Bytes) {
            self.push_unit(index, WireUnit::plain(unit))
        }

        pub fn unit(&self, index: usize) -> Option<Bytes> {
            self.wire_unit(index).map(|unit| unit.bytes)
        }
    }
}
