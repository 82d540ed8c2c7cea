//! Tiers and tags of blobs. They are stored and returned, but do not affect how a blob is kept.
//!
//! Stored formats never change, so the tier and the tags are kept in a blob's metadata, under names
//! with capital letters. Users' metadata names come from headers and are lower case, so they never
//! collide.

use super::body::BodyStream;
use super::containers::xml_response;
use super::error::{Code, Error};
use super::request_context::BlobCall;
use super::{respond, xml};
use crate::auth::query_pairs;
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use lote_core::state::CommandOutcome;
use lote_core::state::blobs::{BlobAction, Metadata};
use lote_types::model::Timestamp;
use lote_types::model::files::result_stamp::STAMP_METADATA;
use lote_types::protocol::content_transfer::TAGS_HEADER;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use std::collections::BTreeSet;

const TIER: &str = "Tier";
const TIER_CHANGED: &str = "TierChanged";
const TAGS: &str = "Tags";
const TIERS: [&str; 5] = ["Hot", "Cool", "Cold", "Archive", "Smart"];
const TAGS_MAX: usize = 10;
/// Maximum length of a tag's name, in characters.
const KEY_MAX: usize = 128;
/// Maximum length of a tag's value, in characters.
const VALUE_MAX: usize = 256;
const BODY_MAX: usize = 64 * 1024;
/// Maximum number of tries to update the metadata of a blob that keeps changing.
const ATTEMPTS_MAX: usize = 5;

/// Names and values, in the order of the names.
pub type Tags = Vec<(String, String)>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TierAndTags {
    /// The blob's access tier; `None` if no request has set a tier.
    pub tier: Option<String>,
    /// When the tier was set; `None` if the blob was created with it.
    pub tier_changed: Option<Timestamp>,
    pub tags: Tags,
}

impl TierAndTags {
    /// Reads the tier and the tags that an upload or a copy sets. A tier that block blobs cannot
    /// have is ignored, as in earlier releases.
    pub fn from_request(call: &BlobCall) -> Result<TierAndTags, Error> {
        let tags = match call.header(TAGS_HEADER) {
            None => Tags::new(),
            Some(text) => tags_from_header(text)?,
        };
        let tier = call.header("x-ms-access-tier").and_then(parse_tier).map(str::to_owned);
        Ok(TierAndTags { tier, tier_changed: None, tags })
    }

    /// Splits stored metadata into the user's metadata, and the tier and tags.
    pub fn split(stored: &[(String, String)]) -> (Metadata, TierAndTags) {
        let mut metadata = Metadata::new();
        let mut labels = TierAndTags::default();
        for (name, value) in stored {
            match name.as_str() {
                TIER => labels.tier = Some(value.clone()),
                TIER_CHANGED => labels.tier_changed = Timestamp::parse(value),
                TAGS => labels.tags = query_pairs(value),
                _ => metadata.push((name.clone(), value.clone())),
            }
        }
        (metadata, labels)
    }

    /// Extracts only the tags from stored metadata.
    pub fn tags(stored: &[(String, String)]) -> Tags {
        stored
            .iter()
            .find(|(name, _)| name == TAGS)
            .map(|(_, value)| query_pairs(value))
            .unwrap_or_default()
    }

    /// Merges the tier and the tags into the user's metadata for storage.
    pub fn join(&self, mut metadata: Metadata) -> Metadata {
        metadata.extend(self.tier.iter().map(|tier| (TIER.to_owned(), tier.clone())));
        metadata.extend(
            self.tier_changed.iter().map(|time| (TIER_CHANGED.to_owned(), time.to_string())),
        );

        if !self.tags.is_empty() {
            let encoded = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
            let tags =
                self.tags.iter().map(|(key, value)| format!("{}={}", encoded(key), encoded(value)));
            metadata.push((TAGS.to_owned(), tags.collect::<Vec<_>>().join("&")));
        }

        metadata.sort();
        metadata
    }
}

fn parse_tier(tier: &str) -> Option<&'static str> {
    TIERS.into_iter().find(|known| known.eq_ignore_ascii_case(tier))
}

/// Parses and checks the value of `x-ms-tags`. The SDKs for .NET and Go send a space as `+`.
pub fn tags_from_header(text: &str) -> Result<Tags, Error> {
    validate_tags(query_pairs(text), Code::InvalidHeaderValue)
}

fn validate_tags(mut tags: Tags, code: Code) -> Result<Tags, Error> {
    let invalid = |reason: String| Err(Error::new(code).because(reason));
    if tags.len() > TAGS_MAX {
        return invalid(format!(
            "The request has {} tags; a blob can have at most {TAGS_MAX}.",
            tags.len()
        ));
    }

    let is_allowed = |c: char| c.is_ascii_alphanumeric() || " +-./:=_".contains(c);
    let mut keys = BTreeSet::new();
    for (key, value) in &tags {
        if !(1..=KEY_MAX).contains(&key.len()) || value.len() > VALUE_MAX {
            return invalid(format!(
                "The tag `{key}` must have a name of 1 to {KEY_MAX} characters and a value of at \
                 most {VALUE_MAX}."
            ));
        }
        if !key.chars().chain(value.chars()).all(is_allowed) {
            return invalid(format!(
                "The tag `{key}` may contain only letters, digits, spaces and `+-./:=_`."
            ));
        }
        if !keys.insert(key) {
            return invalid(format!("The tag `{key}` appears twice."));
        }
    }

    tags.sort();
    Ok(tags)
}

/// Set Blob Metadata, which leaves the tier and the tags unchanged. It also keeps the stamp of a
/// result, unless the request has one.
pub async fn set_metadata(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    let metadata = call.metadata()?;
    let is_stamp = |(name, _): &(String, String)| name == STAMP_METADATA;
    let replace = |old: Metadata, labels: TierAndTags| {
        let mut new = metadata.clone();
        if !new.iter().any(is_stamp) {
            new.extend(old.into_iter().find(is_stamp));
        }
        labels.join(new)
    };

    let outcome = update_metadata(call, false, replace).await?;
    Ok(respond::changed_response(StatusCode::OK, super::blobs::outcome_version(&outcome)))
}

pub async fn set_tier(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    let requested = call.header("x-ms-access-tier").unwrap_or_default();
    let Some(tier) = parse_tier(requested) else {
        let reason = format!(
            "The header x-ms-access-tier is `{requested}`; it must be one of {}.",
            TIERS.join(", ")
        );
        return Err(Error::new(Code::InvalidHeaderValue).because(reason));
    };

    let tier = Some(tier.to_owned());
    let tier_changed = Some((call.api.storage.clock)());
    let update = |metadata, labels| {
        TierAndTags { tier: tier.clone(), tier_changed, ..labels }.join(metadata)
    };
    update_metadata(call, true, update).await?;
    Ok(respond::changed_response(StatusCode::OK, None))
}

pub async fn set_tags(call: &BlobCall<'_>, body: &mut BodyStream) -> Result<HttpResponse, Error> {
    let tags =
        validate_tags(xml::parse_tags(&body.read(BODY_MAX).await?)?, Code::InvalidXmlDocument)?;
    update_metadata(call, true, |metadata, labels| {
        TierAndTags { tags: tags.clone(), ..labels }.join(metadata)
    })
    .await?;
    Ok(respond::changed_response(StatusCode::NO_CONTENT, None))
}

pub async fn tags(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    let (info, _) = super::blobs::find(call).await?;
    Ok(xml_response(xml::tags(&info.labels.tags)))
}

/// Reads a blob's current metadata, tier and tags, changes them, and stores them with the blob.
async fn update_metadata(
    call: &BlobCall<'_>,
    keeps_etag: bool,
    update: impl Fn(Metadata, TierAndTags) -> Metadata,
) -> Result<CommandOutcome, Error> {
    let condition = call.condition()?;
    for _ in 0..ATTEMPTS_MAX {
        call.api.storage.backend.linearize().await?;
        let result = call.api.storage.backend.read(|blobs| {
            let blob = blobs.blob(call.account.id, &call.container, &call.blob)?;
            Ok::<_, Error>((blob.version, blob.metadata.to_vec()))
        });
        let (version, before) = result.unwrap_or_else(|| Err(Code::InternalError.into()))?;
        call.check_write(&condition, Some(version))?;

        let (metadata, labels) = TierAndTags::split(&before);
        let container = call.container.clone();
        let blob = call.blob.clone();
        let metadata = update(metadata, labels);
        let action = BlobAction::SwapMetadata {
            container,
            blob,
            base: version.etag,
            before,
            metadata,
            keeps_etag,
        };

        match call.propose(action).await {
            Err(error) if error.code == Code::ConditionNotMet => {}
            result => return result,
        }
    }

    Err(Error::new(Code::ServerBusy).because(
        "Other requests kept changing the blob while its metadata was being updated; try \
             again.",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_and_metadata_come_apart_again() {
        let metadata =
            vec![("tags".to_owned(), "mine".to_owned()), ("tier".to_owned(), "x".to_owned())];
        let tags = vec![("a b".to_owned(), "1=2+3".to_owned()), ("c".to_owned(), String::new())];
        for labels in [
            TierAndTags::default(),
            TierAndTags {
                tier: Some("Cool".to_owned()),
                tier_changed: Some(Timestamp(5_000)),
                tags,
            },
        ] {
            let stored = labels.join(metadata.clone());
            assert!(stored.is_sorted());
            assert_eq!(TierAndTags::split(&stored), (metadata.clone(), labels));
        }
    }

    #[test]
    fn tags_are_checked() {
        let check = |text: &str| {
            validate_tags(query_pairs(text), Code::InvalidHeaderValue).map_err(|error| error.detail)
        };
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        assert_eq!(
            check("run=1&project=x%20y"),
            Ok(vec![pair("project", "x y"), pair("run", "1")])
        );
        for (bad, reason) in [
            ("a=1&a=2", "`a` appears twice"),
            ("=1", "1 to 128 characters"),
            ("a=%C3%A4", "letters, digits"),
            ("a&b&c&d&e&f&g&h&i&j&k", "11 tags"),
        ] {
            assert!(check(bad).unwrap_err().contains(reason), "{bad}");
        }
    }
}
