//! Delivers a parcel in the name of its worker.
//!
//! It opens no session, so the cluster assigns it no task, and learns nothing about this machine.
//! The files come before the ends, so that a task that was interrupted starts again with them.

use super::{CONTENTS_FILE, ENDS_FILE, IDENTITY_FILE, Parcel, ParcelContents, end_of};
use crate::session::saved_ends;
use crate::snapshots::packed_result::{PackedResult, ResultLabel};
use crate::spans::blocking;
use crate::transfer::Error;
use crate::transfer::cluster_store::{convert_error, send_content};
use lote_shared::chunks::fetch::DataClient;
use lote_shared::network::{
    IdleTimeoutStream, Multiaddr, Network, NetworkConfig, PeerId, PeerIdentity, PeerRole, Protocol,
};
use lote_shared::protocol_io::data::{CommitTarget, DataRequest};
use lote_types::model::{AttemptOutcome, AttemptRef, FailureInfo, Producer};
use lote_types::protocol::host::{EndsRecorded, SavedEnds};
use lote_types::protocol::log_ends::{LOG_END_BYTES_MAX, LogEnds};
use lote_types::spec::folder_snapshot::NOT_STORED;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const CONTENTS_BYTES_MAX: u64 = 64 << 20;
/// How long the coordinator may stay silent.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);

struct OpenedParcel {
    identity: PeerIdentity,
    coordinator: PeerId,
    contents: ParcelContents,
    ends: SavedEnds,
}

/// The way to the coordinator, with the identity of a parcel's worker.
struct ParcelSender {
    network: Network,
    coordinator: PeerId,
}

impl Parcel {
    /// Delivers the parcel through the gateway at this address, and deletes it. Results that are
    /// refused or damaged are rescued. After an error the delivery should be tried again.
    pub async fn deliver(self, gateway: Multiaddr) -> io::Result<()> {
        let parcel = self.clone();
        let opened = match blocking(move || parcel.open()).await {
            Err(error) if is_damage(&error) => return blocking(move || self.rescue()).await,
            opened => opened?,
        };

        let config = NetworkConfig::new(opened.identity, Vec::new());
        let network = Network::start(config).await.map_err(io::Error::other)?;
        network.set_allowed(BTreeMap::from([(opened.coordinator, PeerRole::Coordinator)]));
        network.use_gateway(Arc::new(move || Ok(vec![gateway.clone()])));

        let sender = ParcelSender { network, coordinator: opened.coordinator };
        let sent = sender.send_all(&self, opened.contents, opened.ends).await;
        sender.network.shutdown().await;

        sent?;
        blocking(move || self.delete()).await
    }

    fn open(&self) -> io::Result<OpenedParcel> {
        let folder = self.path();
        let file = File::open(folder.join(CONTENTS_FILE))?.take(CONTENTS_BYTES_MAX);
        let contents: ParcelContents = serde_json::from_reader(BufReader::new(file))?;

        Ok(OpenedParcel {
            identity: PeerIdentity::load(&folder.join(IDENTITY_FILE)).map_err(io::Error::other)?,
            coordinator: contents.coordinator.parse::<PeerId>().map_err(io::Error::other)?,
            ends: saved_ends::read(&folder.join(ENDS_FILE))?,
            contents,
        })
    }
}

impl ParcelSender {
    async fn send_all(
        &self,
        parcel: &Parcel,
        contents: ParcelContents,
        mut ends: SavedEnds,
    ) -> io::Result<()> {
        for (name, label) in contents.results {
            let attempt = label.ticket.producer.attempt;
            let result = parcel.result(&name);
            let sent = self.send_result(result.clone(), label).await;

            if let Some(refusal) = lasting_failure(sent)? {
                let rescued = parcel.outbox.rescued.clone();
                let message = format!(
                    "the task's files could not be copied back (they remain on the remote in {}): \
                     {refusal}",
                    rescued.join(name).display()
                );
                fail_attempt(&mut ends, attempt, message);
                blocking(move || result.rescue(&rescued)).await?;
            }
        }

        for (number, (producer, log_ends)) in contents.logs.into_iter().enumerate() {
            // The cluster refuses the logs of a task that was deleted, or has started again.
            lasting_failure(self.send_logs(parcel.logs_file(number), producer, log_ends).await)?;
        }

        tokio::time::timeout(ANSWER_TIMEOUT, self.send_ends(ends)).await?
    }

    async fn send_result(&self, result: PackedResult, label: ResultLabel) -> Result<(), Error> {
        let ResultLabel { ticket, facts } = label;
        let indexed = result.clone();
        let index = blocking(move || indexed.index()).await.map_err(Error::Read)?;

        let mut client = self.connect().await?;
        let request =
            DataRequest::ResultAnnounced { ticket: ticket.clone(), bytes: index.length() };
        client.send_acknowledged(&request).await.map_err(convert_error)?;

        let write = move |tree: &mut dyn Write| result.write_tree(&index, tree);
        let producer = ticket.producer;
        let target = CommitTarget::Changes { producer, ticket: Some(ticket), facts: facts.into() };
        send_content(&mut client, write, |_| target).await?;
        client.end().await;
        Ok(())
    }

    async fn send_logs(
        &self,
        file: PathBuf,
        producer: Producer,
        ends: LogEnds,
    ) -> Result<(), Error> {
        let write = move |content: &mut dyn Write| {
            io::copy(&mut File::open(file)?.take(2 * LOG_END_BYTES_MAX), content)
        };
        let target = CommitTarget::LogEnds { producer, ends };

        let mut client = self.connect().await?;
        send_content(&mut client, write, |_| target).await?;
        client.end().await;
        Ok(())
    }

    async fn send_ends(&self, ends: SavedEnds) -> io::Result<()> {
        let stream = self.network.open(self.coordinator, Protocol::Ends).await;
        let mut stream = stream.map_err(io::Error::other)?;
        stream.send(&ends).await.map_err(io::Error::other)?;

        match stream.receive::<EndsRecorded>().await.map_err(io::Error::other)? {
            Some(EndsRecorded) => Ok(()),
            None => Err(io::Error::other("the coordinator closed the connection")),
        }
    }

    async fn connect(&self) -> Result<DataClient<IdleTimeoutStream>, Error> {
        let stream = self.network.open(self.coordinator, Protocol::Commit).await;
        let stream = stream.map_err(|error| Error::Away(error.to_string()))?;
        Ok(DataClient::over(stream, ANSWER_TIMEOUT))
    }
}

/// Returns the failure that another try would only repeat. Any other failure is the error.
fn lasting_failure(sent: Result<(), Error>) -> io::Result<Option<Error>> {
    match sent {
        Ok(()) => Ok(None),
        Err(Error::Read(error)) if !is_damage(&error) => Err(error),
        Err(error) if error.is_transient() => Err(io::Error::other(error)),
        Err(error) => Ok(Some(error)),
    }
}

/// Whether a file is missing or has the wrong content. A fault of its file system may pass.
fn is_damage(error: &io::Error) -> bool {
    error.kind() == ErrorKind::NotFound || error.raw_os_error().is_none()
}

/// Gives an attempt the outcome that it has when its own worker cannot store its files.
fn fail_attempt(ends: &mut SavedEnds, attempt: AttemptRef, message: String) {
    if let Some(Some(end)) = end_of(ends, attempt)
        && let AttemptOutcome::Exited { upload, .. } = &mut end.outcome
    {
        *upload = Some(Box::new(FailureInfo::user(NOT_STORED, message)));
    }
}
