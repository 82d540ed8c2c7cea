//! Writes an [`Error`] as the Batch API does (`batch-wire.md` §11).

use super::json_writer::ObjectWriter;
use lote_types::model::Timestamp;

pub use crate::api::error::{Code, Error};

impl Error {
    /// Writes the properties of the error body into `object`.
    pub fn write(&self, object: &mut ObjectWriter, request_id: &str, now: Timestamp) {
        let text = format!("{}\nRequestId:{request_id}\nTime:{now}", self.text());
        object.text("code", self.code.as_str());
        object.object("message", |message| {
            message.text("lang", "en-US");
            message.text("value", &text);
        });
        object.list("values", &self.values, |object, (key, value)| {
            object.text("key", key);
            object.text("value", value);
        });
    }

    /// Serialises the error body. `base` is scheme, host and port as the client used them.
    pub fn body(&self, base: &str, request_id: &str, now: Timestamp) -> Vec<u8> {
        let fragment = "Microsoft.Azure.Batch.Protocol.Entities.Container.errors/@Element";
        super::json_writer::object(None, |object| {
            object.text("odata.metadata", &format!("{base}/$metadata#{fragment}"));
            self.write(object, request_id, now);
        })
    }
}
