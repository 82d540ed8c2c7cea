//! Reassembles WebSocket messages, which a proxy may split into fragments (RFC 6455 §5.4).

use actix_http::ws::{Frame, Item};
use bytes::BytesMut;

/// Maximum size of a reassembled message. Lote itself sends no larger message.
const MESSAGE_MAX: usize = 1024 * 1024;

/// The fragments of the current message received so far, and whether the message is text.
#[derive(Debug, Default)]
pub struct Fragments(Option<(BytesMut, bool)>);

impl Fragments {
    /// Returns a frame as it is, or the whole message after its last fragment. A wrong or oversized
    /// fragment becomes a `Close`.
    pub fn join(&mut self, frame: Frame) -> Option<Frame> {
        let Frame::Continuation(item) = frame else { return Some(frame) };

        let is_last = matches!(item, Item::Last(_));
        let (message, is_text) = match (self.0.take(), item) {
            (None, Item::FirstText(bytes)) => (bytes.into(), true),
            (None, Item::FirstBinary(bytes)) => (bytes.into(), false),
            (Some((mut message, is_text)), Item::Continue(bytes) | Item::Last(bytes))
                if message.len() <= MESSAGE_MAX =>
            {
                message.extend_from_slice(&bytes);
                (message, is_text)
            }
            _ => return Some(Frame::Close(None)),
        };

        if !is_last {
            self.0 = Some((message, is_text));
            return None;
        }
        Some(if is_text { Frame::Text(message.freeze()) } else { Frame::Binary(message.freeze()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_whole_after_its_last_fragment() {
        let mut fragments = Fragments::default();
        let mut join = |item| fragments.join(Frame::Continuation(item));
        assert_eq!(join(Item::FirstText("a".into())), None);
        assert_eq!(join(Item::Continue("b".into())), None);
        assert_eq!(join(Item::Last("c".into())), Some(Frame::Text("abc".into())));
        assert_eq!(join(Item::Last("c".into())), Some(Frame::Close(None)));
    }
}
