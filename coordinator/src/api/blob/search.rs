//! Finds blobs by their tags, in one container or in the whole account.

use super::call::Call;
use super::conditions::Expression;
use super::containers::{list_query, page_of, xml_body};
use super::error::{Code, Error};
use super::labels::{Labels, Tags};
use super::xml;
use crate::auth::rights::Right;
use crate::data::container_rights;
use crate::engine::Turn;
use actix_web::HttpResponse;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lote_core::state::blobs::{Blob, Container};

/// A matching blob, with the tags that the search refers to.
pub struct TaggedBlob {
    pub container: String,
    pub name: String,
    pub tags: Tags,
}

pub async fn run(call: &Call<'_>) -> Result<HttpResponse, Error> {
    let Some(text) = call.query_text("where") else {
        return Err(Error::new(Code::InvalidQueryParameterValue).because("`where` is missing."));
    };
    let expression = Expression::parse(&text, Code::InvalidQueryParameterValue)?;

    let query = list_query(call)?;
    let (_, marker, max) = page_of(&query)?;
    // Split the marker at its first slash: container names never contain a slash.
    let from = marker.split_once('/').unwrap_or_default();
    let only = Some(call.container.as_str()).filter(|name| !name.is_empty());

    let is_seen = |container: &Container| {
        call.person().is_none_or(|person| container_rights::allows(container, Right::Read, person))
    };

    call.api.storage.backend.linearize().await?;
    let found = call.api.storage.backend.read(|blobs| {
        if let Some(only) = only {
            blobs.container(call.account.id, only)?;
        }
        let is_wanted = |container: &Container, blob: &Blob| {
            let tags = Labels::tags(&blob.metadata);
            !tags.is_empty() && expression.holds(&container.name, &tags)
        };

        // A long expression is slow for each blob, so a time limit ends the page. Clients then
        // request the next page.
        let mut turn = Turn::begin();
        let page =
            blobs.search(call.account.id, only, from, (max, || turn.is_over()), is_seen, is_wanted);

        let found = page.items.into_iter().map(|(container, name, blob)| TaggedBlob {
            container: container.name.to_string(),
            name: name.to_owned(),
            tags: Labels::tags(&blob.metadata)
                .into_iter()
                .filter(|(key, _)| expression.names(key))
                .collect(),
        });
        Ok::<_, Error>((found.collect::<Vec<_>>(), page.next))
    });

    let (found, next) = found.unwrap_or_else(|| Err(Code::InternalError.into()))?;
    let next = next.map(|place| URL_SAFE_NO_PAD.encode(place)).unwrap_or_default();
    Ok(xml_body(xml::found(&call.account_url(), &text, &found, &next)))
}
