//! Reads the block lists and the errors of Blob Storage, which are XML.

use quick_xml::DeError;
use serde::Deserialize;
use std::collections::BTreeSet;

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct BlockList {
    committed_blocks: BlockGroup,
    uncommitted_blocks: BlockGroup,
}

#[derive(Default, Deserialize)]
struct BlockGroup {
    #[serde(rename = "Block", default)]
    blocks: Vec<ListedBlock>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedBlock {
    name: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct BlobError {
    message: String,
}

/// The ids of the committed and the staged blocks in an answer of Get Block List.
pub(crate) fn block_ids(body: &[u8]) -> Result<BTreeSet<String>, DeError> {
    let list: BlockList = quick_xml::de::from_reader(body)?;
    let blocks = list.committed_blocks.blocks.into_iter().chain(list.uncommitted_blocks.blocks);
    Ok(blocks.map(|block| block.name).collect())
}

/// The message of an error, without the lines that give the request's id and time.
pub(crate) fn error_message(body: &str) -> Option<String> {
    let error: BlobError = quick_xml::de::from_str(body).ok()?;
    Some(error.message.lines().next().unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_of_blocks_are_listed() {
        let body = b"<?xml version='1.0'?><BlockList><CommittedBlocks>\
            <Block><Name>QQ==</Name><Size>1</Size></Block><Block><Name>Qg==</Name></Block>\
            </CommittedBlocks><UncommittedBlocks><Block><Name>Qw==</Name></Block>\
            </UncommittedBlocks></BlockList>";
        assert_eq!(Vec::from_iter(block_ids(body).unwrap()), ["QQ==", "Qg==", "Qw=="]);
        assert!(block_ids(&body[..100]).is_err());

        let empty = b"<BlockList><CommittedBlocks></CommittedBlocks></BlockList>";
        assert!(block_ids(empty).unwrap().is_empty());
    }

    #[test]
    fn a_message_is_unescaped() {
        let body = "<Error><Code>C</Code><Message>a &amp; b&apos;s\nRequestId:1</Message></Error>";
        assert_eq!(error_message(body).unwrap(), "a & b's");
        assert_eq!(error_message("Bad Gateway"), None);
    }
}
