//! Messages between coordinators and workers: a decoded message survives a round trip, and false
//! length fields do no harm.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lote_fuzz::bounded;
use lote_types::protocol::codec::{LIMIT_DEFAULT, decode, encode};
use lote_types::protocol::host::{
    Greeting, HelloResponse, HostMessage, LeaderMessage, SessionFrame,
};
use lote_types::protocol::{content_transfer, coordinator_health, files, members, storage, swarm};
use serde::{Serialize, de::DeserializeOwned};

const READERS: [fn(&[u8]); 14] = [
    message::<Greeting>,
    message::<HelloResponse>,
    message::<SessionFrame<LeaderMessage>>,
    message::<SessionFrame<HostMessage>>,
    message::<content_transfer::DataRequest>,
    message::<content_transfer::DataResponse>,
    message::<files::NodeFileRequest>,
    message::<files::NodeFileResponse>,
    message::<members::Member>,
    message::<coordinator_health::CoordinatorCondition>,
    message::<storage::StorageRequest>,
    message::<storage::StorageResponse>,
    message::<swarm::SwarmRequest>,
    message::<swarm::SwarmResponse>,
];

fuzz_target!(|input: &[u8]| {
    if let Some((kind, bytes)) = input.split_first() {
        READERS[usize::from(*kind) % READERS.len()](bytes);
    }
});

fn message<T: Serialize + DeserializeOwned>(bytes: &[u8]) {
    let message = [&[1, 1], bytes].concat();
    let Ok(value) = bounded(bytes.len(), || decode::<T>(1, &message, LIMIT_DEFAULT)) else {
        return;
    };
    let written = encode(1, &value).expect("what was read can be written");
    let again: T = decode(1, &written, LIMIT_DEFAULT).expect("what was written can be read");
    assert_eq!(encode(1, &again).expect("it was written before"), written);
}
