//! The workflow's blobs and its package. There is no chunk store: a content is only its manifest.

use lote_core::state::blobs::{BlobAction, Headers};
use lote_core::state::command::PackageChange;
use lote_core::state::{Action, Precondition};
use lote_types::content::manifest::ChunkLayout;
use lote_types::content::{ChunkId, Manifest};
use lote_types::model::{ApplicationId, AttemptRef, OutputFile, PackageVersion};

pub const TEXTS: &str = "texts";
pub const RESULTS: &str = "results";
const PACKAGES: &str = "packages";
const CONTAINERS: [&str; 3] = [TEXTS, RESULTS, PACKAGES];
const PACKAGE_BLOB: &str = "shout.zip";

pub fn application() -> ApplicationId {
    ApplicationId::new("shout").expect("a valid name")
}

fn package_version() -> PackageVersion {
    PackageVersion::new("1.0").expect("a valid version")
}

/// Creates the containers, and uploads the texts and the package.
pub fn uploads(texts: u32) -> Vec<Action> {
    let create = |name: &str| {
        Action::Blob(BlobAction::ContainerCreate { name: name.into(), metadata: Vec::new() }.into())
    };
    let mut actions = Vec::from(CONTAINERS.map(create));
    actions.extend((1..=texts).map(|number| upload_text(number.into(), "original")));

    actions.push(Action::Blob(put(PACKAGES, PACKAGE_BLOB.to_owned(), content("program"))));
    actions.push(change_package(PackageChange::Activate {
        version: package_version(),
        container: PACKAGES.to_owned(),
        blob: PACKAGE_BLOB.to_owned(),
        is_default: true,
    }));
    actions
}

pub fn deletions() -> Vec<Action> {
    let mut actions = vec![
        change_package(PackageChange::Delete { version: package_version() }),
        change_package(PackageChange::Remove),
    ];
    actions.extend(CONTAINERS.map(|name| {
        let condition = Precondition::default();
        Action::Blob(BlobAction::ContainerDelete { name: name.to_owned(), condition }.into())
    }));
    actions
}

pub fn text_name(number: u64) -> String {
    format!("{number}.txt")
}

pub fn upload_text(number: u64, text: &str) -> Action {
    Action::Blob(put(TEXTS, text_name(number), content(text)))
}

/// The blob in [`RESULTS`] that an output file becomes. The workflow's patterns have no wildcards.
pub fn output_name(file: &OutputFile) -> String {
    format!("{}{}", file.destination.path, file.pattern)
}

/// What an attempt writes into its output files. No two attempts write the same.
pub fn output_content(attempt: AttemptRef) -> Manifest {
    content(&attempt.to_string())
}

pub fn put(container: &str, blob: String, content: Manifest) -> Box<BlobAction> {
    Box::new(BlobAction::Put {
        container: container.to_owned(),
        blob,
        condition: Precondition::default(),
        content,
        headers: Headers::default(),
        metadata: Vec::new(),
        composed: None,
    })
}

fn content(text: &str) -> Manifest {
    let root = ChunkId(*blake3::hash(text.as_bytes()).as_bytes());
    Manifest { length: text.len() as u64, root, tree: ChunkLayout::Chunk }
}

fn change_package(change: PackageChange) -> Action {
    Action::ApplicationChange { application: application(), change }
}
