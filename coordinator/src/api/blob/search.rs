//! Finds blobs by their tags, in one container or in the whole account.

use super::containers::{list_query, page_parameters, xml_response};
use super::error::{Code, Error};
use super::request_context::BlobCall;
use super::tag_expression::TagExpression;
use super::tier_and_tags::{Tags, TierAndTags};
use super::xml;
use crate::auth::rights::Right;
use crate::chunks::container_rights;
use crate::engine::ReadBudget;
use actix_web::HttpResponse;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lote_core::state::blobs::{BlobContainer, BlobRecord, BlobSearchRange};

/// A matching blob, with the tags that the search refers to.
pub struct TaggedBlob {
    pub container: String,
    pub name: String,
    pub tags: Tags,
}

pub async fn run(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    let Some(text) = call.query_text("where") else {
        return Err(Error::new(Code::InvalidQueryParameterValue)
            .because("The parameter `where` is missing."));
    };
    let expression = TagExpression::parse(&text, Code::InvalidQueryParameterValue)?;

    let query = list_query(call)?;
    let (_, marker, max) = page_parameters(&query)?;
    let only_container = Some(call.container.as_str()).filter(|name| !name.is_empty());

    let is_visible = |container: &BlobContainer| {
        call.person().is_none_or(|person| container_rights::allows(container, Right::Read, person))
    };

    call.api.storage.backend.linearize().await?;
    let found = call.api.storage.backend.read(|blobs| {
        if let Some(only_container) = only_container {
            blobs.container(call.account.id, only_container)?;
        }
        let is_match = |container: &BlobContainer, blob: &BlobRecord| {
            let tags = TierAndTags::tags(&blob.metadata);
            !tags.is_empty() && expression.holds(&container.name, &tags)
        };

        // A long expression is slow for each blob, so a time limit ends the page. Clients then
        // request the next page.
        let mut budget = ReadBudget::begin();
        let range = BlobSearchRange {
            account: call.account.id,
            only_container,
            start: &marker,
            limit: max,
        };
        let page = blobs.search(range, || budget.is_over(), is_visible, is_match);

        let found = page.items.into_iter().map(|(container, name, blob)| TaggedBlob {
            container: container.name.to_string(),
            name: name.to_owned(),
            tags: TierAndTags::tags(&blob.metadata)
                .into_iter()
                .filter(|(key, _)| expression.refers_to(key))
                .collect(),
        });
        Ok::<_, Error>((found.collect::<Vec<_>>(), page.next))
    });

    let (found, next) = found.unwrap_or_else(|| Err(Code::InternalError.into()))?;
    let next = next.map(|position| URL_SAFE_NO_PAD.encode(position)).unwrap_or_default();
    Ok(xml_response(xml::found(&call.account_url(), &text, &found, &next)))
}
