//! Writes a node's file as an entry of a file list (`files-and-storage.md` §7).

use crate::api::batch::json_writer::ObjectWriter;
use lote_types::protocol::files::NodeFileProperties;

/// The content type of all served files.
pub const CONTENT_TYPE: &str = "application/octet-stream";

pub fn write(object: &mut ObjectWriter, url: &str, name: &str, properties: &NodeFileProperties) {
    object.text("name", name);
    object.text("url", url);
    object.boolean("isDirectory", properties.directory);
    if properties.directory {
        return;
    }

    object.object("properties", |object| {
        object.time("lastModified", properties.modified);
        // The Batch API encodes 64-bit integers as strings.
        object.text("contentLength", &properties.length.to_string());
        object.text("contentType", CONTENT_TYPE);
        object.text("fileMode", &mode_text(properties.mode));
    });
}

/// Formats a file mode like `0o100644`.
pub(crate) fn mode_text(mode: u32) -> String {
    format!("0o{mode:o}")
}
