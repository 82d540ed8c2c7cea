//! Converts between a [`Commit`] and the five requests that version 18 has in its place. Only a
//! rolling upgrade needs them.

use super::{BlobTarget, Commit, CommitTarget, DataRequest, DataResponse, TAGS_HEADER};
use crate::content::Manifest;
use crate::protocol::snapshot_results::{ResultKind, ResultMetadata};

impl DataRequest {
    /// The request that commits a content whose chunks have been sent; `None` if version 18 does
    /// not know the target.
    pub fn commit_in_version_18(manifest: Manifest, target: CommitTarget) -> Option<DataRequest> {
        Some(match target {
            CommitTarget::Blob(blob) => {
                let BlobTarget { url, headers, mut metadata, tags, producer } = *blob;
                // No real metadata can have this name.
                metadata.extend(tags.map(|tags| (TAGS_HEADER.to_owned(), tags)));
                match producer {
                    None => DataRequest::BlobV18 { url, manifest, headers, metadata },
                    Some(producer) => {
                        DataRequest::OutputV18 { producer, url, manifest, headers, metadata }
                    }
                }
            }
            CommitTarget::Changes { ticket: Some(ticket), facts, .. } => {
                DataRequest::ChangesV18 { ticket, manifest, facts: *facts }
            }
            CommitTarget::Changes { ticket: None, producer, facts } => {
                let is_log = facts.kind.is_interim();
                DataRequest::ChangesWithoutTicketV18 { producer, manifest, is_log }
            }
            CommitTarget::LogEnds { producer, ends } => {
                DataRequest::LogEndsV18 { producer, manifest, ends }
            }
            CommitTarget::Copy => DataRequest::Keep,
            CommitTarget::OutputArchive { .. } => return None,
        })
    }

    /// The commit that a request of version 18 means, and the answer that its sender expects after
    /// a success. Returns `None` for all other requests.
    pub fn into_commit(self) -> Option<(Commit, DataResponse)> {
        let blob = |url, headers, mut metadata: Vec<(String, String)>, producer| {
            let position = metadata.iter().position(|(name, _)| name == TAGS_HEADER);
            let tags = position.map(|position| metadata.remove(position).1);
            CommitTarget::Blob(Box::new(BlobTarget { url, headers, metadata, tags, producer }))
        };
        let changes = |producer, ticket, facts| CommitTarget::Changes {
            producer,
            ticket,
            facts: Box::new(facts),
        };

        let (content, target) = match self {
            DataRequest::BlobV18 { url, manifest, headers, metadata } => {
                (manifest, blob(url, headers, metadata, None))
            }
            DataRequest::OutputV18 { producer, url, manifest, headers, metadata } => {
                (manifest, blob(url, headers, metadata, Some(producer)))
            }
            DataRequest::ChangesV18 { ticket, manifest, facts } => {
                (manifest, changes(ticket.producer, Some(ticket), facts))
            }
            DataRequest::ChangesWithoutTicketV18 { producer, manifest, is_log } => {
                let kind = if is_log { ResultKind::Output } else { ResultKind::default() };
                let facts = ResultMetadata { kind, ..ResultMetadata::default() };
                (manifest, changes(producer, None, facts))
            }
            DataRequest::LogEndsV18 { producer, manifest, ends } => {
                (manifest, CommitTarget::LogEnds { producer, ends })
            }
            _ => return None,
        };

        let success = match target {
            // A worker of version 18 ignores the ETag.
            CommitTarget::Blob(_) => DataResponse::CommittedV18 { etag: String::new() },
            _ => DataResponse::Kept,
        };
        Some((Commit { content, is_attached: false, target }, success))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Attempt, AttemptRef, NodeKey, Producer, TaskKey};
    use crate::protocol::log_ends::LogEnds;

    #[test]
    fn a_commit_survives_the_form_of_version_18() {
        let attempt = AttemptRef { task: TaskKey(1), attempt: Attempt(2) };
        let producer = Producer { node: NodeKey(3), attempt };
        let blob = BlobTarget {
            metadata: vec![("kind".to_owned(), "result".to_owned())],
            tags: Some("a=b".to_owned()),
            ..BlobTarget::default()
        };
        let facts = ResultMetadata { kind: ResultKind::Output, ..ResultMetadata::default() };

        for target in [
            CommitTarget::Blob(Box::new(BlobTarget { producer: Some(producer), ..blob.clone() })),
            CommitTarget::Blob(Box::new(blob)),
            CommitTarget::Changes { producer, ticket: None, facts: Box::new(facts) },
            CommitTarget::LogEnds { producer, ends: LogEnds::default() },
        ] {
            let request = DataRequest::commit_in_version_18(Manifest::empty(), target.clone());
            assert_eq!(request.unwrap().into_commit().unwrap().0.target, target);
        }
    }
}
