//! Uploads chunks without waiting for each answer, so that a link with a long delay stays busy.
//!
//! The peer answers in order, so the answer to a question arrives only after the chunks that were
//! sent before it. The questions therefore run several chunks ahead:
//!
//! ```text
//!   Have 1, Have 2, Have 3, Have 4,  Put 1, Have 5,  Put 2, Have 6,  Put 3, Have 7, …
//! ```

use super::{DataClient, Error};
use crate::chunks::file_trailer::Seal;
use crate::chunks::{ChunkId, ChunkLayout, ChunkPosition, Manifest, UNIT};
use crate::protocol_io::data::{self, DataRequest, DataResponse};
use std::collections::VecDeque;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

/// The number of chunks that wait in memory for the answer to their question. About as many are in
/// flight, which fills 1 Gbit/s at a round trip of 30 ms.
const QUESTIONS_MAX: usize = 4;
/// The maximum number of unread answers. It keeps them well within the stream's buffer, and limits
/// how much is sent after the peer has refused a chunk.
const UNANSWERED_MAX: usize = 16;

/// A chunk in memory.
#[derive(Debug, Clone)]
pub struct SealedChunk {
    pub id: ChunkId,
    pub bytes: Vec<u8>,
    pub seal: Seal,
}

impl SealedChunk {
    /// The only chunk of a file that is not empty.
    pub fn of_whole_file(bytes: Vec<u8>) -> SealedChunk {
        let (id, seal) = Seal::of(&bytes, ChunkPosition::Whole);
        SealedChunk { id, bytes, seal }
    }

    /// The manifest of the file that consists of this chunk.
    pub fn as_whole_file(&self) -> Manifest {
        Manifest { length: self.bytes.len() as u64, root: self.id, tree: ChunkLayout::Chunk }
    }
}

/// A request whose answer has not been read yet.
#[derive(Debug)]
enum Unanswered {
    /// Whether the peer has this chunk.
    Question(SealedChunk),
    Put,
}

/// A series of uploads on one stream. The stream takes other requests again only after
/// [`ChunkUpload::finish`].
#[derive(Debug)]
pub struct ChunkUpload<'a, S> {
    client: &'a mut DataClient<S>,
    unanswered: VecDeque<Unanswered>,
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin> ChunkUpload<'a, S> {
    pub fn new(client: &'a mut DataClient<S>) -> ChunkUpload<'a, S> {
        ChunkUpload { client, unanswered: VecDeque::new() }
    }

    /// Uploads a chunk unless the peer has it. A small chunk is not worth the question.
    pub async fn offer(&mut self, chunk: SealedChunk) -> Result<(), Error> {
        if chunk.bytes.len() <= UNIT {
            return self.put(chunk).await;
        }

        data::send(&mut self.client.stream, &DataRequest::Have { ids: vec![chunk.id] }).await?;
        self.unanswered.push_back(Unanswered::Question(chunk));
        self.make_room().await
    }

    /// Uploads a chunk.
    pub async fn put(&mut self, chunk: SealedChunk) -> Result<(), Error> {
        self.send_chunk(chunk).await?;
        self.make_room().await
    }

    /// Waits until the peer has accepted every chunk.
    pub async fn finish(mut self) -> Result<(), Error> {
        while !self.unanswered.is_empty() {
            self.read_answer().await?;
        }
        Ok(())
    }

    async fn make_room(&mut self) -> Result<(), Error> {
        while self.questions() >= QUESTIONS_MAX || self.unanswered.len() >= UNANSWERED_MAX {
            self.read_answer().await?;
        }
        Ok(())
    }

    fn questions(&self) -> usize {
        self.unanswered.iter().filter(|request| matches!(request, Unanswered::Question(_))).count()
    }

    /// Reads the oldest answer, and sends the chunk if the answer is that the peer lacks it.
    async fn read_answer(&mut self) -> Result<(), Error> {
        let answer = self.client.read_response().await?;
        match (self.unanswered.pop_front(), answer) {
            (Some(Unanswered::Put), DataResponse::Stored) => Ok(()),
            (Some(Unanswered::Question(chunk)), DataResponse::Have(have)) => match have[..] {
                [true] => Ok(()),
                [false] => self.send_chunk(chunk).await,
                _ => Err(Error::Protocol),
            },
            _ => Err(Error::Protocol),
        }
    }

    async fn send_chunk(&mut self, chunk: SealedChunk) -> Result<(), Error> {
        let SealedChunk { id, bytes, seal } = chunk;
        let request = DataRequest::Put { id, length: bytes.len() as u32, trailer: seal.encode() };
        data::send(&mut self.client.stream, &request).await?;
        self.client.stream.write_all(&bytes).await?;

        self.unanswered.push_back(Unanswered::Put);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunks::fetch::receive_chunk;
    use std::time::Duration;
    use tokio::io::DuplexStream;
    use tokio::sync::mpsc;
    use tokio::time::Instant;

    const ROUND_TRIP: Duration = Duration::from_millis(30);

    fn chunk(number: u8) -> SealedChunk {
        SealedChunk::of_whole_file(vec![number; UNIT + 1])
    }

    /// Answers each request a round trip after it was sent, and returns the chunks that were put.
    async fn distant_peer(stream: DuplexStream, has: ChunkId, refuses: ChunkId) -> Vec<ChunkId> {
        let (mut requests, mut answers) = tokio::io::split(stream);
        let (sender, mut delayed) = mpsc::channel::<(Instant, DataResponse)>(UNANSWERED_MAX);
        tokio::spawn(async move {
            while let Some((due, answer)) = delayed.recv().await {
                tokio::time::sleep_until(due).await;
                data::send(&mut answers, &answer).await.ok();
            }
        });

        let mut received = Vec::new();
        while let Some(request) = data::receive(&mut requests).await.unwrap() {
            let answer = match request {
                DataRequest::Have { ids } => DataResponse::Have(vec![ids == [has]]),
                DataRequest::Put { id, length, trailer } => {
                    receive_chunk(&mut requests, id, length, &trailer).await.unwrap();
                    received.push(id);
                    if id == refuses {
                        DataResponse::Error(data::Error::Busy("the disk is full".to_owned()))
                    } else {
                        DataResponse::Stored
                    }
                }
                other => panic!("unexpected request {other:?}"),
            };
            sender.send((Instant::now() + ROUND_TRIP, answer)).await.unwrap();
        }
        received
    }

    /// Offers the chunks 0 to 39 to a peer that has chunk 7.
    async fn offer_forty(refused: u8) -> (Result<(), Error>, Vec<ChunkId>) {
        let (near, far) = tokio::io::duplex(UNIT);
        let peer = tokio::spawn(distant_peer(far, chunk(7).id, chunk(refused).id));

        let mut client = DataClient::new(near);
        let offering = async {
            let mut upload = ChunkUpload::new(&mut client);
            for number in 0..40 {
                upload.offer(chunk(number)).await?;
            }
            upload.finish().await
        };
        let outcome = offering.await;

        client.end().await;
        (outcome, peer.await.unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn several_chunks_share_a_round_trip_and_none_is_sent_that_the_peer_has() {
        let started = Instant::now();
        let (outcome, received) = offer_forty(u8::MAX).await;
        outcome.unwrap();

        let expected: Vec<ChunkId> = (0..40).filter(|n| *n != 7).map(|n| chunk(n).id).collect();
        assert_eq!(received, expected);
        assert!(started.elapsed() <= 12 * ROUND_TRIP, "it took {:?}", started.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_chunk_fails_the_upload_even_if_it_is_the_last() {
        for refused in [0, 39] {
            let (outcome, received) = offer_forty(refused).await;
            assert!(matches!(outcome, Err(Error::Refused(data::Error::Busy(_)))), "{outcome:?}");
            assert!(received.len() <= usize::from(refused) + UNANSWERED_MAX);
        }
    }
}
