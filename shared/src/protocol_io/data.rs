//! The messages about content, and how their frames are written to a stream and read from it.

pub use lote_types::protocol::content_transfer::*;

use lote_types::protocol::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Why a frame could not be sent or received.
#[derive(Debug, thiserror::Error)]
pub enum DataStreamError {
    #[error("the connection failed: {0}")]
    Io(#[from] io::Error),
    #[error("a message of {0} bytes exceeds the size limit")]
    TooLong(u32),
    #[error("received an invalid message: {0}")]
    Frame(#[from] codec::Error),
}

/// Writes one frame, without flushing.
pub async fn send<T: Serialize>(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &T,
) -> Result<(), DataStreamError> {
    let body = codec::encode(VERSION, message)?;
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
    if length > FRAME_MAX {
        return Err(DataStreamError::TooLong(length));
    }

    // Write once, because the multiplexer sends each write separately.
    let frame = [length.to_be_bytes().as_slice(), body.as_slice()].concat();
    stream.write_all(&frame).await?;
    Ok(())
}

/// Reads one frame; `None` at the end mark, or when the peer stopped between frames.
pub async fn receive<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
) -> Result<Option<T>, DataStreamError> {
    let mut prefix = [0; 4];
    let (first, rest) = prefix.split_at_mut(1);
    match stream.read_exact(first).await {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        other => other.map(|_| ())?,
    }
    stream.read_exact(rest).await?;

    let length = u32::from_be_bytes(prefix);
    match length {
        0 => return Ok(None),
        length if length > FRAME_MAX => return Err(DataStreamError::TooLong(length)),
        _ => {}
    }

    // Grow the buffer only as bytes arrive, so that a false length cannot force a large allocation.
    let mut body = Vec::new();
    stream.take(u64::from(length)).read_to_end(&mut body).await?;
    if body.len() as u64 != u64::from(length) {
        return Err(DataStreamError::Io(io::ErrorKind::UnexpectedEof.into()));
    }

    Ok(Some(codec::decode(VERSION, &body, u64::from(FRAME_MAX))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_part_of_a_length_is_no_clean_end() {
        assert!(matches!(receive::<u8>(&mut &[][..]).await, Ok(None)));
        assert!(matches!(receive::<u8>(&mut &[0, 0][..]).await, Err(DataStreamError::Io(_))));
    }
}
