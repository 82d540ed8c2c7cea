//! Checks the commit of a blob as Put Blob would, and proposes its record.

use super::access::{self, AuthorizedTarget};
use super::{ChunkServer, own_results, refusal_error};
use crate::api::blob::operation::BlobOperation;
use crate::api::blob::tier_and_tags::{TierAndTags, tags_from_header};
use crate::chunks::storage::EarlyCopies;
use lote_core::state::blobs::{BlobAction, Headers};
use lote_core::state::{CommandOutcome, Precondition, RefusalCode};
use lote_shared::chunks::Manifest;
use lote_shared::protocol_io::data::{BlobHeaders, BlobTarget, Error};
use lote_types::model::files::result_stamp::ResultStamp;
use lote_types::model::{AccountId, Producer};

/// Maximum total length of metadata names and values, as over HTTP.
const METADATA_MAX: usize = 8 * 1024;
/// Maximum length of a header that is stored with a blob, as over HTTP.
const HEADER_MAX: usize = 1024;

pub(super) struct CheckedBlob {
    pub account: AccountId,
    pub action: BlobAction,
    /// The attempt that wrote the content, and its host.
    producer: Option<(Producer, String)>,
    only_if_new: bool,
}

impl ChunkServer<'_> {
    pub(super) async fn check_blob(
        &self,
        target: BlobTarget,
        manifest: Manifest,
    ) -> Result<CheckedBlob, Error> {
        let BlobTarget { url, headers, metadata, tags, producer } = target;
        let AuthorizedTarget { account, container, blob, only_if_new } =
            access::authorize(self.api, &url, BlobOperation::PutBlob, self.caller.address).await?;
        let headers = validate_headers(headers)?;
        let tags = tags.as_deref().map(tags_from_header).transpose();
        let tags = tags.map_err(|error| Error::Invalid(error.detail))?;
        check_metadata(&metadata)?;

        let condition = match ResultStamp::find(&metadata).filter(|_| !only_if_new) {
            Some(stamp) => self.replace_only_own(account, &container, &blob, &stamp).await?,
            None => Precondition {
                if_none_match: only_if_new.then(|| vec!["*".to_owned()]),
                ..Precondition::default()
            },
        };
        let mut metadata = own_results::seal(metadata, &blob, &manifest);
        if let Some(tags) = tags {
            metadata = TierAndTags { tags, ..TierAndTags::default() }.join(metadata);
        }
        let action = BlobAction::Put {
            container,
            blob,
            condition,
            content: manifest,
            headers,
            metadata,
            composed: None,
        };

        let producer = match (producer, self.caller.peer) {
            (None, _) => None,
            (Some(producer), Some(peer)) => Some((producer, peer.to_string())),
            (Some(_), None) => {
                return Err(Error::Denied("only a worker may upload a task's output".into()));
            }
        };
        Ok(CheckedBlob { account, action, producer, only_if_new })
    }

    pub(super) async fn propose_blob(
        &self,
        blob: CheckedBlob,
        copies: Option<EarlyCopies>,
    ) -> Result<(), Error> {
        let CheckedBlob { account, action, producer, only_if_new } = blob;
        let reply = self.api.storage.propose_with_copies(account, action, producer, copies).await;

        match reply.map_err(|error| Error::Busy(error.to_string()))? {
            Ok(CommandOutcome::Blob(_)) => Ok(()),
            Ok(_) => Err(Error::Failed(
                "internal error: saving the blob returned an unexpected result".into(),
            )),
            // The next try sees the blob that has just been written, and decides again.
            Err(refusal) if !only_if_new && own_results::has_lost_race(refusal.code) => {
                Err(Error::Busy("the blob has changed during the upload".into()))
            }
            Err(refusal) if refusal.code == RefusalCode::BlobAlreadyExists => Err(Error::Denied(
                "the blob already exists, and the shared access signature does not allow \
                 overwriting it"
                    .into(),
            )),
            Err(refusal) if refusal.code == RefusalCode::PersonalLimitReached => {
                Err(Error::Denied(refusal.detail))
            }
            Err(refusal) => Err(refusal_error(refusal.code)),
        }
    }
}

fn validate_headers(headers: BlobHeaders) -> Result<Headers, Error> {
    let values = [
        &headers.content_type,
        &headers.content_encoding,
        &headers.content_language,
        &headers.content_disposition,
        &headers.cache_control,
    ];
    if values
        .into_iter()
        .flatten()
        .any(|text| text.len() > HEADER_MAX || text.contains(['\r', '\n', '\0']))
    {
        return Err(Error::Invalid(
            "a header of the blob is too long or contains a line break".into(),
        ));
    }

    Ok(Headers {
        content_type: headers.content_type,
        content_encoding: headers.content_encoding,
        content_language: headers.content_language,
        content_disposition: headers.content_disposition,
        cache_control: headers.cache_control,
        content_md5: headers.content_md5,
    })
}

fn check_metadata(metadata: &[(String, String)]) -> Result<(), Error> {
    let size: usize = metadata.iter().map(|(name, value)| name.len() + value.len()).sum();
    let is_name = |name: &str| {
        name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_')
            && name.bytes().next().is_some_and(|b| !b.is_ascii_digit())
    };
    if size <= METADATA_MAX && metadata.iter().all(|(name, _)| is_name(name)) {
        Ok(())
    } else {
        Err(Error::Invalid("the blob's metadata is too long or contains an invalid name".into()))
    }
}
