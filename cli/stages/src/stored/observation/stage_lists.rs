//! Fetches the lists of a stage from the cluster.

use crate::disk_files::DiskFiles;
use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use lote_api::routes;
use lote_api::stored_jobs::read_lists::{PARTS_MAX, PartsRequest, StageLists};
use lote_api::stored_jobs::recipe::StageId;
use lote_client::Client;
use lote_client::connection::outage_retry::with_retries;
use lote_reads::comparison::{Comparison, StageCommand, Surroundings, compare};
use lote_reads::list::{ListPart, parse_failure_mark};
use lote_types::model::files::result_stamp::{Digest, ListId};
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct FetchedLists {
    pub lists: StageLists,
    /// The lists of failed tasks, if they have been asked for.
    pub failed: BTreeSet<ListId>,
    /// It lacks the parts that are lost or damaged.
    pub parts: BTreeMap<Digest, ListPart>,
}

impl FetchedLists {
    pub async fn fetch(client: &Client, stage: &StageId) -> anyhow::Result<FetchedLists> {
        let fetch = async {
            let request = routes::STAGE_LISTS.body(stage)?;
            let lists: StageLists = with_retries(|| client.ask(request.clone())).await?;
            let digests = lists.used.keys().flat_map(|list| [list.common, list.own]);
            let parts = fetch_parts(client, stage, digests.collect()).await?;
            anyhow::Ok(FetchedLists { lists, failed: BTreeSet::new(), parts })
        };
        fetch.await.with_context(|| format!("could not find out what job `{}` has read", stage.job))
    }

    /// No result names these lists, so they last only until a verdict is saved.
    pub async fn add_failed(&mut self, client: &Client, stage: &StageId) -> anyhow::Result<()> {
        self.failed.extend(self.lists.unused.iter().filter_map(|it| parse_failure_mark(&it.name)));

        let digests = self.failed.iter().flat_map(|list| [list.common, list.own]);
        let lacking = digests.filter(|digest| !self.parts.contains_key(digest)).collect();
        let parts = fetch_parts(client, stage, lacking).await;
        self.parts.extend(parts.context("could not find out what the failed tasks have read")?);
        Ok(())
    }

    /// Blocks.
    pub fn compare(
        &self,
        surroundings: &Surroundings,
        command: Option<&StageCommand>,
    ) -> Comparison {
        let lists = Vec::from_iter(self.lists.used.keys().chain(&self.failed).copied());
        if lists.is_empty() {
            return Comparison::default();
        }

        let mut files = DiskFiles::open(&format!("the lists of {}", self.lists.salt));
        let comparison = compare(&lists, &self.parts, surroundings, command, &mut files);
        files.save();
        comparison
    }
}

async fn fetch_parts(
    client: &Client,
    stage: &StageId,
    digests: BTreeSet<Digest>,
) -> anyhow::Result<BTreeMap<Digest, ListPart>> {
    let digests = Vec::from_iter(digests);
    let mut remaining = digests.as_slice();
    let mut parts = BTreeMap::new();

    while !remaining.is_empty() {
        let wanted = &remaining[..remaining.len().min(PARTS_MAX)];
        let request = PartsRequest { stage: stage.clone(), parts: wanted.to_vec() };
        let request = routes::LIST_PARTS.body(&request)?;
        let texts = with_retries(|| client.ask(request.clone())).await?;
        ensure!((1..=wanted.len()).contains(&texts.len()), "the cluster's answer is incomplete");

        remaining = &remaining[texts.len()..];
        for (digest, text) in wanted.iter().zip(texts) {
            let bytes = text.and_then(|text| BASE64_STANDARD.decode(text).ok());
            let part = bytes.and_then(|bytes| ListPart::decode(*digest, &bytes));
            parts.extend(part.map(|part| (*digest, part)));
        }
    }
    Ok(parts)
}
