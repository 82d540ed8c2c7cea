//! Files that are sent with a submitted command. They are uploaded to a container in the account's
//! storage, from which each task downloads them.
//!
//! A container is named by a hash of its content, so jobs with the same files share it. The cluster
//! copies files that another such container already has, which saves the upload. The job's metadata
//! names its container, which is deleted with the last job that names it.

pub mod collect;
pub mod keep_attributes;
pub mod origin_record;

use crate::checksums::fingerprint_file;
use crate::snapshot::scan::{FolderScan, ScanPurpose};
use crate::snapshot::{ignored_inputs, upload};
use anyhow::{Context, bail, ensure};
use futures::future::LocalBoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use indicatif::{ProgressBar, ProgressStyle};
use lote_api::job_control::submission::Submission;
use lote_client::identity::env_file::ENV_FILE;
use lote_client::{BlobFingerprint, Client, error_code};
use lote_shared::snapshots::index;
use lote_terminal::note;
use lote_types::content::Md5Hasher;
use lote_types::model::files::file::{FILES_PREFIX, PRIVATE_FILES_PREFIX};
use lote_types::spec::process::{FileSums, SUMS_FILE, TREE_FILE};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

const FILES_MAX: usize = 100_000;
/// How many containers are searched for files that are already uploaded.
const CONTAINERS_SEARCHED_MAX: usize = 20;
/// The mode that a task's resource files get.
const RESOURCE_FILE_MODE: u32 = 0o770;
const CONCURRENT_UPLOADS_MAX: usize = 8;

/// The local files that a user has named for a job.
#[derive(Debug, Clone, Default)]
pub struct FilesToSend {
    /// These files and folders keep their names in each task's working directory.
    pub files: Vec<PathBuf>,
    /// The contents of this folder go straight into that directory.
    pub folder: Option<PathBuf>,
}

impl FilesToSend {
    pub fn has_folder(&self) -> bool {
        self.folder.is_some()
    }

    pub fn is_nothing(&self) -> bool {
        self.files.is_empty() && self.folder.is_none()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileSource {
    File(PathBuf),
    Text(Vec<u8>),
    /// The file is already uploaded to this container, under the same name.
    Sent(String, BlobFingerprint),
}

/// The files to send.
#[derive(Debug, Default)]
pub struct FileSet {
    /// The files, keyed by their paths in the task's working directory.
    pub by_name: BTreeMap<String, FileSource>,
    /// The listing of `--folder`.
    folder: Option<FolderScan>,
    /// From each folder that has one, a file that is closed to other users, unlike its neighbours.
    private_files: Vec<(ScanPurpose, PathBuf)>,
    /// Whether these are new versions of a job's files, of which one was or has become private.
    replaces_private_files: bool,
}

impl From<BTreeMap<String, FileSource>> for FileSet {
    fn from(by_name: BTreeMap<String, FileSource>) -> FileSet {
        FileSet { by_name, ..FileSet::default() }
    }
}

/// Whether this name needs no escaping in a checksum list, for every version of `sha256sum`.
fn can_be_listed(name: &str) -> bool {
    !name.contains(['\n', '\r', '\\'])
}

impl FileSet {
    pub fn from_options(options: &FilesToSend) -> anyhow::Result<FileSet> {
        let mut files = FileSet::default();
        if let Some(folder) = &options.folder {
            ensure!(folder.is_dir(), "--folder {} is not a folder", folder.display());
            files.folder = Some(files.add_folder(folder, Path::new(""), ScanPurpose::Copy)?);
        }
        for path in &options.files {
            files.add(path)?;
        }
        Ok(files)
    }

    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    pub fn has(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    /// Refuses a job that names a file which `.loteignore` leaves out of `--folder`. Blocking.
    pub fn check_ignored_inputs(&self, submission: &Submission) -> anyhow::Result<()> {
        let Some(scan) = &self.folder else { return Ok(()) };
        ignored_inputs::check(submission, scan, |name| self.has(&name.to_string_lossy()))
    }

    /// A private file that is sent only because it is in a folder, and that the readers of a shared
    /// job would see. Workers keep the files of a tree (packed folder) from them.
    fn exposed_file(&self, sends_tree: bool) -> Option<&Path> {
        let is_in_tree = |purpose: &ScanPurpose| sends_tree && matches!(purpose, ScanPurpose::Copy);
        let (_, path) = self.private_files.iter().find(|(purpose, _)| !is_in_tree(purpose))?;
        Some(path)
    }

    /// Refuses to share a private file, before it is uploaded.
    pub fn check_sharing(&self, sends_tree: bool) -> anyhow::Result<()> {
        let Some(path) = self.exposed_file(sends_tree) else { return Ok(()) };
        bail!(
            "--share would let other users read the private file {}; move it out of the folder \
             that is sent, or leave out --share",
            path.display()
        )
    }

    /// Removes and returns the in-memory text with this name, so that it is not sent as a file.
    pub fn take_text(&mut self, name: &str) -> Option<Vec<u8>> {
        match self.by_name.remove(name) {
            Some(FileSource::Text(text)) => Some(text),
            other => {
                self.by_name.extend(other.map(|content| (name.to_owned(), content)));
                None
            }
        }
    }

    pub fn add_text(&mut self, name: &str, text: Vec<u8>) {
        self.by_name.insert(name.to_owned(), FileSource::Text(text));
    }

    /// Adds a path under its relative name if it is below the current folder, otherwise under its
    /// last component.
    pub fn add(&mut self, path: &Path) -> anyhow::Result<()> {
        let is_below =
            path.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
        let name = if is_below {
            path.components().filter(|part| matches!(part, Component::Normal(_))).collect()
        } else {
            PathBuf::from(path.file_name().with_context(|| {
                format!("--file {} does not end in a file name", path.display())
            })?)
        };

        if std::fs::metadata(path).with_context(|| format!("--file {}", path.display()))?.is_dir() {
            return self.add_folder(path, &name, ScanPurpose::NamedPath).map(drop);
        }
        if name.ends_with(ENV_FILE) {
            note!("{} contains the account's key, and will be sent with the job", path.display());
        }
        self.insert(&name, path)
    }

    /// Adds the files of a folder below `name`, and returns their listing.
    fn add_folder(
        &mut self,
        folder: &Path,
        name: &Path,
        purpose: ScanPurpose,
    ) -> anyhow::Result<FolderScan> {
        let scan = FolderScan::new(folder, purpose)?;
        self.private_files
            .extend(find_private_file(&scan).map(|file| (purpose, folder.join(file))));

        let mut folders = Vec::new();
        for (relative, metadata) in &scan.files {
            let relative = index::as_path(relative);
            if metadata.is_dir() {
                folders.push(name.join(relative));
            } else {
                self.insert(&name.join(relative), &folder.join(relative))?;
            }
        }

        // Innermost first, so that a folder that contains an empty folder does not count as empty.
        for folder in folders.iter().rev() {
            let name = format!("{}/", utf8_name(folder, folder)?);
            if !self
                .by_name
                .range(name.clone()..)
                .next()
                .is_some_and(|(first, _)| first.starts_with(&name))
            {
                // Nodes create a folder for a name that ends in a slash.
                self.add_text(&name, Vec::new());
            }
        }
        Ok(scan)
    }

    fn insert(&mut self, name: &Path, path: &Path) -> anyhow::Result<()> {
        self.by_name.insert(utf8_name(name, path)?.to_owned(), FileSource::File(path.to_owned()));
        ensure!(
            self.by_name.len() <= FILES_MAX,
            "cannot send more than {FILES_MAX} files; pack them into an archive, or upload them \
             to a storage container"
        );
        Ok(())
    }

    /// Adds a checksum file for all other files. Returns its hash and the number of files that it
    /// lists. Blocking.
    pub fn add_sums(&mut self) -> anyhow::Result<FileSums> {
        let (sums, count) = self.sums()?;
        let hash = hex::encode(Sha256::digest(&sums));
        self.add_text(SUMS_FILE, sums.into_bytes());
        Ok(FileSums { hash, count: count.try_into()? })
    }

    /// The MD5 of each file, by its name. Blocking.
    pub fn checksums(&self) -> anyhow::Result<BTreeMap<String, [u8; 16]>> {
        let files = fingerprint_files(self.by_name.clone())?;
        Ok(files.into_iter().map(|(name, (_, content))| (name, content.md5)).collect())
    }

    pub fn can_be_summed(&self) -> bool {
        self.by_name.keys().all(|name| can_be_listed(name))
    }

    /// Returns the files' hashes in the format of `sha256sum`, and the number of files. Blocking.
    pub fn sums(&self) -> anyhow::Result<(String, usize)> {
        let mut sums = String::new();
        let mut count = 0;
        // Names that end in a slash are empty folders.
        for (name, content) in self.by_name.iter().filter(|(name, _)| !name.ends_with('/')) {
            ensure!(
                can_be_listed(name),
                "{name:?} cannot be sent with --here because of its name; rename it"
            );

            let mut hasher = Sha256::new();
            match content {
                FileSource::Text(text) => hasher.update(text),
                FileSource::File(path) => {
                    let file = File::open(path)
                        .with_context(|| format!("could not read {}", path.display()))?;
                    std::io::copy(&mut std::io::BufReader::new(file), &mut hasher)?;
                }
                FileSource::Sent(..) => bail!("{name} no longer exists on this machine"),
            }

            let hash = hex::encode(hasher.finalize());
            sums.push_str(&format!("{hash}  {name}\n"));
            count += 1;
        }
        Ok((sums, count))
    }

    /// Uploads only the files of `--folder`, as a tree (packed folder) in the container `trees`.
    /// Returns the tree's container and name.
    pub async fn send_tree(
        &mut self,
        client: &Client,
        trees: &str,
    ) -> anyhow::Result<Option<(String, String)>> {
        let Some(mut scan) = self.folder.take() else { return Ok(None) };

        // A file of `--file` may have taken a name. It stays out of the tree, and is sent as a
        // blob.
        scan.files.retain(|name, metadata| {
            let name = &*String::from_utf8_lossy(name);
            let is_from_folder =
                self.by_name.get(name) == Some(&FileSource::File(scan.root.join(name)));
            if is_from_folder {
                self.by_name.remove(name);
            }
            is_from_folder || metadata.is_dir()
        });

        scan.root = scan.root.canonicalize()?;
        Ok(Some((
            trees.to_owned(),
            upload::upload_tree(client, trees, scan, Some(RESOURCE_FILE_MODE)).await?.id,
        )))
    }

    /// Puts the files and a copy of the blob `tree` into a container, and returns its name.
    pub fn send(
        self,
        client: &Client,
        tree: Option<(String, String)>,
    ) -> LocalBoxFuture<'_, anyhow::Result<String>> {
        Box::pin(self.fill_container(client, tree))
    }

    async fn fill_container(
        self,
        client: &Client,
        tree: Option<(String, String)>,
    ) -> anyhow::Result<String> {
        let is_private = self.replaces_private_files || self.exposed_file(tree.is_some()).is_some();
        let prefix = if is_private { PRIVATE_FILES_PREFIX } else { FILES_PREFIX };
        let hashed = tokio::task::spawn_blocking(move || fingerprint_files(self.by_name)).await??;

        let mut hasher = blake3::Hasher::new();
        for (name, (_, fingerprint)) in &hashed {
            hasher
                .update(&(name.len() as u64).to_le_bytes())
                .update(name.as_bytes())
                .update(&fingerprint.md5)
                .update(&fingerprint.length.to_le_bytes());
        }
        tree.iter().for_each(|tree| _ = hasher.update(format!("{tree:?}").as_bytes()));
        // Hash the person's name too, so that people who send the same files get separate
        // containers.
        hasher.update(client.person().unwrap_or_default().as_bytes());

        let (container, existing) = match open_container(client, prefix, hasher.finalize()).await {
            // Use a random name if someone else owns this container, for example an earlier user
            // with the same name.
            Err(error) if error_code(&error) == "AuthorizationPermissionMismatch" => {
                open_container(client, prefix, blake3::Hash::from_bytes(rand::random())).await?
            }
            opened => opened?,
        };

        if let Some((from, blob)) = &tree {
            client.copy_blob((from, blob), (&container, TREE_FILE)).await?;
        }

        let missing: Vec<_> = hashed
            .into_iter()
            .filter(|(name, (_, fingerprint))| existing.get(name) != Some(fingerprint))
            .collect();
        if missing.is_empty() {
            return Ok(container);
        }

        let reusable = find_reusable_blobs(client, &container).await?;
        let bar =
            ProgressBar::new(missing.iter().map(|(_, (_, fingerprint))| fingerprint.length).sum());
        bar.set_style(ProgressStyle::with_template(
            "{bar:40} {binary_bytes} of {binary_total_bytes} sent",
        )?);

        let target = &container;
        let shared_bar = &bar;
        let uploads = stream::iter(missing).map(|(name, (content, fingerprint))| {
            let from = reusable.get(&fingerprint);
            async move {
                let copied = match from {
                    Some((container, blob)) => {
                        client.copy_blob((container, blob), (target, &name)).await.is_ok()
                    }
                    None => false,
                };
                if !copied {
                    match content {
                        FileSource::File(path) => {
                            client
                                .send_file(target, &name, &path, fingerprint.length, shared_bar)
                                .await?
                        }
                        FileSource::Text(text) => {
                            client.put_blob(target, &lote_client::encode_path(&name), text).await?
                        }
                        FileSource::Sent(container, _) => {
                            client.copy_blob((&container, &name), (target, &name)).await?
                        }
                    }
                }
                anyhow::Ok(())
            }
        });

        uploads.buffer_unordered(CONCURRENT_UPLOADS_MAX).try_collect::<Vec<()>>().await?;
        bar.finish_and_clear();
        Ok(container)
    }
}

fn is_private(file: &Metadata) -> bool {
    file.mode() & 0o044 == 0
}

/// If all files are private, that comes from the umask, and says nothing about any of them.
fn find_private_file(scan: &FolderScan) -> Option<&Path> {
    let files = || scan.files.iter().filter(|(_, metadata)| !metadata.is_dir());
    if files().all(|(_, metadata)| is_private(metadata)) {
        return None;
    }
    files().find(|(_, metadata)| is_private(metadata)).map(|(name, _)| index::as_path(name))
}

/// Creates the container for `hash` if it is missing; returns its name and its files.
async fn open_container(
    client: &Client,
    prefix: &str,
    hash: blake3::Hash,
) -> anyhow::Result<(String, BTreeMap<String, BlobFingerprint>)> {
    let container = format!("{prefix}{}", &hash.to_hex()[..24]);
    client.ensure_container(&container).await?;
    let files = client.list_blobs(&container).await?;
    Ok((container, files))
}

fn utf8_name<'a>(name: &'a Path, path: &Path) -> anyhow::Result<&'a str> {
    name.to_str()
        .with_context(|| format!("the name of {} is not valid UTF-8; rename it", path.display()))
}

pub(super) type FingerprintedFiles = BTreeMap<String, (FileSource, BlobFingerprint)>;

/// Computes each file's length and MD5, for comparison with blob listings.
pub(super) fn fingerprint_files(
    files: BTreeMap<String, FileSource>,
) -> anyhow::Result<FingerprintedFiles> {
    let with_fingerprint = |(name, content): (String, FileSource)| {
        let fingerprint = match &content {
            FileSource::Text(text) => {
                BlobFingerprint { length: text.len() as u64, md5: Md5Hasher::digest(text) }
            }
            FileSource::File(path) => fingerprint_file(path)?,
            FileSource::Sent(_, fingerprint) => *fingerprint,
        };
        Ok((name, (content, fingerprint)))
    };
    files.into_iter().map(with_fingerprint).collect()
}

/// A file as it was sent for a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SentFile {
    Blob(BlobFingerprint),
    InTree(index::EntryContent),
}

impl SentFile {
    pub fn length(&self) -> u64 {
        match self {
            SentFile::Blob(BlobFingerprint { length, .. })
            | SentFile::InTree(index::EntryContent::File { length, .. }) => *length,
            SentFile::InTree(_) => 0,
        }
    }

    pub fn is_same(&self, path: &Path) -> anyhow::Result<bool> {
        Ok(match self {
            SentFile::Blob(fingerprint) => *fingerprint == fingerprint_file(path)?,
            SentFile::InTree(content) => {
                *content
                    == File::open(path)
                        .and_then(index::EntryContent::of_file)
                        .with_context(|| format!("could not read {}", path.display()))?
            }
        })
    }
}

/// Lists the files that tasks get from a container, including the files in the container's tree
/// (packed folder).
pub(crate) fn list_sent_files<'a>(
    client: &'a Client,
    container: &'a str,
) -> LocalBoxFuture<'a, anyhow::Result<BTreeMap<String, SentFile>>> {
    Box::pin(async move {
        let mut blobs = client
            .blobs_from(container, "")
            .await?
            .with_context(|| format!("the storage container `{container}` no longer exists"))?;

        let mut sent = BTreeMap::new();
        if let Some((length, _)) = blobs.remove(TREE_FILE) {
            let files = upload::fetch_index(client, (container, TREE_FILE), length)
                .await?
                .entries
                .into_iter()
                .filter(|entry| !entry.is_folder());
            sent.extend(files.filter_map(|entry| {
                Some((String::from_utf8(entry.path).ok()?, SentFile::InTree(entry.content?)))
            }));
        }

        sent.extend(
            blobs
                .into_iter()
                .filter_map(|(name, (_, fingerprint))| Some((name, SentFile::Blob(fingerprint?)))),
        );
        Ok(sent)
    })
}

/// Lists the files in the containers of other submissions.
async fn find_reusable_blobs(
    client: &Client,
    except: &str,
) -> anyhow::Result<BTreeMap<BlobFingerprint, (String, String)>> {
    let mut known = BTreeMap::new();
    for container in client
        .list_containers(FILES_PREFIX)
        .await?
        .into_iter()
        .filter(|name| name != except)
        .take(CONTAINERS_SEARCHED_MAX)
    {
        for (blob, fingerprint) in client.list_blobs(&container).await.unwrap_or_default() {
            known.insert(fingerprint, (container.clone(), blob));
        }
    }
    Ok(known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_keep_their_names_from_here() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["scene/a.txt", "scene/deep/b c", ".git/config", "tool"] {
            std::fs::create_dir_all(folder.path().join(name).parent().unwrap()).unwrap();
            std::fs::write(folder.path().join(name), name).unwrap();
        }
        let elsewhere = tempfile::tempdir().unwrap();
        std::fs::write(elsewhere.path().join("large"), "x").unwrap();
        for (link, target) in [
            ("up", ".."),
            ("link", "../tool"),
            ("nowhere", "none"),
            ("disk", elsewhere.path().to_str().unwrap()),
        ] {
            std::os::unix::fs::symlink(target, folder.path().join("scene").join(link)).unwrap();
        }
        std::fs::create_dir_all(folder.path().join("results/deep")).unwrap();
        let names = |carried: FilesToSend| {
            FileSet::from_options(&carried).unwrap().by_name.into_keys().collect::<Vec<_>>()
        };
        let whole =
            FilesToSend { folder: Some(folder.path().to_owned()), ..FilesToSend::default() };
        let all = [
            "results/deep/",
            "scene/a.txt",
            "scene/deep/b c",
            "scene/disk/large",
            "scene/link",
            "tool",
        ];
        assert_eq!(names(whole), all);
        let from_elsewhere = FilesToSend {
            folder: None,
            files: vec![folder.path().join("scene/deep"), folder.path().join("tool")],
        };
        assert_eq!(names(from_elsewhere), ["deep/b c", "tool"]);
        let missing = FilesToSend { files: vec!["not/there".into()], ..FilesToSend::default() };
        assert!(FileSet::from_options(&missing).unwrap_err().to_string().contains("not/there"));
    }

    #[test]
    fn a_private_file_is_shared_only_by_name() {
        use std::os::unix::fs::PermissionsExt;

        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, mode| {
            let file = File::create(folder.path().join(name)).unwrap();
            file.set_permissions(std::fs::Permissions::from_mode(mode)).unwrap();
        };
        let may_share = |options: &FilesToSend, sends_tree| {
            FileSet::from_options(options).unwrap().check_sharing(sends_tree).is_ok()
        };
        let contents = FilesToSend { files: Vec::new(), folder: Some(folder.path().to_owned()) };
        let named = |path: PathBuf| FilesToSend { files: vec![path], folder: None };

        write(".env", 0o600);
        assert!(may_share(&contents, false));

        write("code", 0o644);
        assert!(!may_share(&contents, false));
        assert!(may_share(&contents, true));
        assert!(!may_share(&named(folder.path().to_owned()), true));
        assert!(may_share(&named(folder.path().join(".env")), false));
    }

    #[test]
    fn keys_of_clusters_stay_here() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            std::fs::create_dir_all(folder.path().join(name).parent().unwrap()).unwrap();
            std::fs::write(folder.path().join(name), text).unwrap();
        };
        let account = r#"{"name": "lote", "key": "a2V5"}"#;
        write("a.txt", "a");
        write("team1/lote.env", "AZURE_BATCH_ACCESS_KEY='a2V5'");
        write("cluster/deep/account.json", account);
        write("cluster/deep/state.snapshot", "");
        write("customers/account.json", r#"{"name": "Ann"}"#);
        let options = FilesToSend { files: Vec::new(), folder: Some(folder.path().to_owned()) };
        let files = || FileSet::from_options(&options);
        let names = || files().unwrap().by_name.into_keys().collect::<Vec<_>>();
        assert_eq!(names(), ["a.txt", "cluster/", "customers/account.json"]);
        write("lote.env", "");
        assert_eq!(names(), ["a.txt", "cluster/", "customers/account.json"]);
        write("account.json", account);
        assert!(files().unwrap_err().to_string().contains("contains secret keys"));
    }
}
