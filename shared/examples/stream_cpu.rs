//! Compares the CPU cost of a bulk transfer over a cluster stream with plain TCP, at the same write
//! size and rate.
//!
//! ```sh
//! cargo run --release -p lote-shared --example stream_cpu -- [MIB] [MIB_PER_SECOND]
//! ```
//! Sender and receiver are one process and talk by loopback; 64 KiB are written at a time, as when
//! a file is passed on from host to host.

use lote_shared::network::{Network, NetworkConfig, PeerIdentity, PeerRole, Protocol};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, MissedTickBehavior};

const UNIT: usize = 64 * 1024;
const MIB: usize = 1024 * 1024;

#[tokio::main]
async fn main() {
    let mut arguments =
        std::env::args().skip(1).map(|word| word.parse::<usize>().expect("a number of MiB"));
    let bytes = arguments.next().unwrap_or(400) * MIB;
    let rate = arguments.next().unwrap_or(100) * MIB;

    let [one, two] = [network().await, network().await];
    for (here, there) in [(&one, &two), (&two, &one)] {
        here.set_allowed(BTreeMap::from([(there.peer(), PeerRole::Worker)]));
        there.addresses().into_iter().for_each(|address| here.add_address(there.peer(), address));
    }
    let mut incoming = two.accept(Protocol::Data).expect("nobody else serves it");
    let taking = tokio::spawn(async move { incoming.next().await.expect("a stream").1 });
    let stream = one.open(two.peer(), Protocol::Data).await.expect("a way to the other");
    let lote = pump(stream, taking.await.expect("the stream"), bytes, rate).await;

    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("its address");
    let taking = tokio::spawn(async move { listener.accept().await.expect("a connection").0 });
    let stream = TcpStream::connect(address).await.expect("a connection");
    let tcp = pump(stream, taking.await.expect("the connection"), bytes, rate).await;

    let gib = bytes as f64 / 1024.0 / MIB as f64;
    println!("$ stream_cpu {} {}", bytes / MIB, rate / MIB);
    println!("{} MiB at {} MiB/s, in pieces of 64 KiB", bytes / MIB, rate / MIB);
    println!("lote  {:6.2} CPU s/GiB  {:5.1} x", lote / gib, lote / tcp);
    println!("TCP   {:6.2} CPU s/GiB", tcp / gib);
}

async fn network() -> Network {
    let listen = "/ip4/127.0.0.1/tcp/0".parse().expect("an address");
    Network::start(NetworkConfig::new(PeerIdentity::ephemeral(), vec![listen]))
        .await
        .expect("a network")
}

/// Transfers the bytes, and returns the CPU seconds used.
async fn pump(
    mut to: impl AsyncWrite + Unpin + Send + 'static,
    mut from: impl AsyncRead + Unpin + Send + 'static,
    bytes: usize,
    rate: usize,
) -> f64 {
    let before = cpu_seconds();
    let receiving = tokio::spawn(async move {
        let mut unit = vec![0; UNIT];
        for _ in 0..bytes / UNIT {
            from.read_exact(&mut unit).await.expect("all of it comes");
        }
    });
    let every = Duration::from_secs_f64(UNIT as f64 / rate as f64);
    let mut pace = tokio::time::interval_at(Instant::now(), every);
    pace.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let unit: Vec<u8> = (0..UNIT).map(|n| (n * 31 + n / 7) as u8).collect();
    for _ in 0..bytes / UNIT {
        pace.tick().await;
        to.write_all(&unit).await.expect("it takes the bytes");
        to.flush().await.expect("it takes the bytes");
    }
    receiving.await.expect("the receiver ends");
    cpu_seconds() - before
}

/// Returns the CPU time that this process has used, with a resolution of 10 ms.
fn cpu_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").expect("Linux");
    let fields: Vec<&str> =
        stat.rsplit_once(')').expect("the name ends").1.split_whitespace().collect();
    let ticks = |field: usize| fields[field].parse::<f64>().expect("a number");
    (ticks(11) + ticks(12)) / 100.0
}
