//! Checks that podman has the images of `--node-image`, so that `lote doctor` and the worker's log
//! show a mistake before the first pool meets it.

use crate::context::HostContext;
use crate::machine::podman;
use lote_types::model::pools::node_system::{AutoImage, NodeImage};
use lote_types::model::{FaultSubject, MachineFault};
use std::sync::Arc;
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Keeps the host's fault up to date until every image has been found.
pub(super) async fn run(host: Arc<HostContext>, offers: Vec<NodeImage>) {
    for offer in offers {
        while let Err(reason) = find(offer.image.clone()).await {
            let message = format!(
                "--node-image `{offer}` cannot be used (see `lote docs node-systems`): {reason}"
            );
            host.image_fault
                .send_replace(Some(MachineFault::warning(FaultSubject::Settings, &message)));
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
    host.image_fault.send_replace(None);
}

async fn find(image: String) -> std::io::Result<()> {
    // The worker builds such an image when a node needs it.
    if AutoImage::named(&image).is_some() {
        return podman::program().map(drop);
    }

    let inspect = move || {
        podman::call(&["image", "inspect", "--format={{.Id}}", &image]).map_err(|error| {
            match podman::describe_store() {
                Ok(store) => std::io::Error::other(format!("{error} ({store})")),
                Err(_) => error,
            }
        })
    };
    tokio::task::spawn_blocking(inspect).await?.map(drop)
}
