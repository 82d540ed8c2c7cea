//! Takes the snapshot of a project: lists the project's folder and the other folders that it needs,
//! and uploads each as a tree (a packed folder).

use super::ignore_rules::{IGNORE_FILE, ProjectRules};
use super::python_environments::{self, RequiredFolders};
use super::scan::{FolderScan, ScanPurpose};
use super::upload_report::{OtherFolder, OutwardLinks, UploadReport};
use super::{abbreviated_list, base_python, display_path, home_dir, needed_libc, sendable, upload};
use anyhow::{Context, ensure};
use futures::future::LocalBoxFuture;
use lote_api::file_storage::submitter_folder::FolderProbeResults;
use lote_client::Client;
use lote_shared::c_library::libc_version;
use lote_shared::snapshots::index::{TreeIndex, as_path};
use lote_shared::snapshots::is_python_environment;
use lote_shared::snapshots::write_back::{SyncedFiles, folder_identity};
use lote_terminal::note;
use lote_types::spec::folder_snapshot::{
    ROUND_RANGES_MAX, SentTree, Snapshot, TREES_MAX, is_sendable_folder,
};
use std::path::{Path, PathBuf};

pub struct SnapshotListing {
    /// The file list of each folder, starting with the project's folder.
    pub scans: Vec<FolderScan>,
    required: RequiredFolders,
}

pub struct UploadedSnapshot {
    pub snapshot: Snapshot,
    /// The index of each of its trees.
    pub indexes: Vec<TreeIndex>,
    pub report: UploadReport,
}

impl SnapshotListing {
    /// Lists the folders of a snapshot. With `is_limited`, refuses large folders unless they are
    /// environments or the user named them. `named_paths` are the paths that the job mentions.
    /// Blocking.
    pub fn new(
        folder: &Path,
        extra_folders: &[PathBuf],
        program: Option<&str>,
        named_paths: &[PathBuf],
        is_limited: bool,
        rules: Option<&ProjectRules>,
    ) -> anyhow::Result<SnapshotListing> {
        let scan_folder = |path: &Path, unused| {
            FolderScan::with_rules(path, ScanPurpose::Snapshot, unused, rules)
        };

        let folder = &folder.canonicalize().with_context(|| display_path(folder))?;
        let project_scan = scan_folder(folder, Vec::new())?;
        if is_limited {
            project_scan.check_size()?;
        }

        let mut required = RequiredFolders::default();
        required.add_dependencies(folder);
        project_scan.environments.iter().for_each(|inner| required.add(inner, "environment"));
        required.add_active(folder);
        program.into_iter().for_each(|program| required.add_program(folder, program));

        let extra_folders: Vec<PathBuf> =
            extra_folders.iter().map(|path| python_environments::normalize(path)).collect();
        for path in extra_folders.iter().filter(|path| *path != folder) {
            scan_folder(path, Vec::new())
                .context("--with")?
                .environments
                .iter()
                .for_each(|inner| required.add(inner, "environment"));
            required.add(path, "--with");
        }

        let mut scans = vec![project_scan];
        // Base Pythons come last, because the other folders decide how much of them is needed.
        let mut paths: Vec<&PathBuf> = required.folders.keys().collect();
        paths.sort_by_cached_key(|path| required.is_only_interpreter(path));
        for path in paths {
            // The innermost scanned folder that contains this path may already include the path, or
            // may have left it out on purpose.
            let outer = scans
                .iter()
                .filter(|scan| path.starts_with(&scan.root))
                .max_by_key(|scan| &scan.root);
            if outer.is_none_or(|outer| {
                !outer.has(path) && (extra_folders.contains(path) || outer.root != *folder)
                    || outer.environments.contains(path)
            }) {
                let unused = if required.is_only_interpreter(path) {
                    base_python::unused_packages(path, named_paths, &scans)
                } else {
                    Vec::new()
                };

                let scan = scan_folder(path, unused)?;
                if is_limited && !is_python_environment(path) && !extra_folders.contains(path) {
                    scan.check_size()
                        .with_context(|| format!("the job also needs {}", display_path(path)))?;
                }
                scans.push(scan);
            }
        }

        ensure!(
            scans.len() <= TREES_MAX,
            "the job needs {} folders, including its environments, but a snapshot can contain at \
             most {TREES_MAX}; name a common parent folder with --with",
            scans.len()
        );
        Ok(SnapshotListing { scans, required })
    }

    /// Lists one folder, without the environments that it may need. Blocking.
    pub fn without_environments(folder: &Path) -> anyhow::Result<SnapshotListing> {
        Ok(SnapshotListing {
            scans: vec![FolderScan::new(folder, ScanPurpose::Snapshot)?],
            required: RequiredFolders::default(),
        })
    }

    /// The project's folder.
    pub fn folder(&self) -> &Path {
        &self.scans[0].root
    }

    /// Whether the project's folder has a `.git`, at any depth, that is not sent.
    pub fn lacks_repository(&self) -> bool {
        self.scans[0].lacks_repository
    }

    /// See [`FolderScan::has`].
    pub fn has(&self, path: &Path) -> bool {
        self.scans.iter().any(|scan| scan.has(path))
    }

    /// Whether a path lies in one of the snapshot's folders. It need not exist.
    pub fn covers(&self, path: &Path) -> bool {
        let canonical =
            path.ancestors().find_map(|ancestor| ancestor.canonicalize().ok()).unwrap_or_default();
        self.scans
            .iter()
            .any(|scan| path.starts_with(&scan.root) || canonical.starts_with(&scan.root))
    }

    /// Names the files that are left out although `program` probably needs them.
    pub fn warnings(&self, program: Option<&str>) -> Vec<String> {
        let mut warnings = Vec::new();

        let program_path = match program {
            Some("uv") => Some(".venv"),
            program => program.filter(|program| program.contains('/')),
        };
        let needed = python_environments::active_environment()
            .into_iter()
            .chain(program_path.map(|name| self.folder().join(name)));

        let is_left_out =
            |path: &PathBuf| path.starts_with(self.folder()) && path.exists() && !self.has(path);
        if let Some(path) =
            needed.map(|path| python_environments::normalize(&path)).find(is_left_out)
        {
            warnings.push(format!(
                "{IGNORE_FILE} excludes {}, so tasks cannot use it; remove the matching pattern to \
                 send it",
                display_path(path)
            ));
        }

        let dangling =
            self.scans[0].links_out_of(&self.scans).filter(|(_, target)| self.covers(target));
        let dangling = abbreviated_list(dangling.map(|(link, _)| display_path(link)));
        if !dangling.is_empty() {
            warnings.push(format!(
                "these symbolic links point to files that are left out: {dangling}; to include an \
                 excluded folder, add a line such as `!.git` to {IGNORE_FILE}"
            ));
        }
        warnings
    }

    /// Names the links that lead out of the snapshot from one of its folders, and returns their
    /// targets.
    pub fn outward_links(&self, scan: &FolderScan) -> Option<(String, Vec<PathBuf>)> {
        let outward = scan.links_out_of(&self.scans).filter(|(_, target)| !self.covers(target));
        let (links, targets): (Vec<_>, Vec<_>) = outward.unzip();
        (!links.is_empty())
            .then(|| (abbreviated_list(links.into_iter().map(display_path)), targets))
    }

    /// Finds the files from rounds of the awaited jobs, and warns if the user has changed any.
    fn synced_files(&self, probe: &FolderProbeResults) -> anyhow::Result<SyncedFiles> {
        let synced = match home_dir() {
            Some(home) if !probe.syncing.is_empty() => {
                SyncedFiles::read(&home, self.folder(), &probe.syncing)?
            }
            _ => SyncedFiles::default(),
        };

        if !synced.changed.is_empty() {
            note!(
                "warning: you changed or deleted {}, but this job may still get the synced \
                 version; to use your changes, submit it after the jobs that it waits for end",
                abbreviated_list(synced.changed.iter().map(|path| display_path(as_path(path))))
            );
        }
        Ok(synced)
    }

    /// Uploads the folders. The report also names the links through which no result comes back.
    pub async fn upload(
        self,
        client: &Client,
        probe: &FolderProbeResults,
    ) -> anyhow::Result<(Snapshot, UploadReport)> {
        let outward_links = self.outward_links(&self.scans[0]);
        let UploadedSnapshot { snapshot, mut report, .. } =
            self.upload_trees(client, probe).await?;

        report.outward_links = outward_links.map(|(names, targets)| OutwardLinks {
            names,
            advice: sendable::advice_for_outside_paths(Path::new(&snapshot.folder.path), &targets),
        });
        Ok((snapshot, report))
    }

    pub fn upload_trees<'a>(
        self,
        client: &'a Client,
        probe: &'a FolderProbeResults,
    ) -> LocalBoxFuture<'a, anyhow::Result<UploadedSnapshot>> {
        Box::pin(self.upload_each_tree(client, probe))
    }

    async fn upload_each_tree(
        self,
        client: &Client,
        probe: &FolderProbeResults,
    ) -> anyhow::Result<UploadedSnapshot> {
        let synced = self.synced_files(probe)?;
        let SnapshotListing { scans, required } = self;
        let container = probe.container.as_deref().context("the cluster is not upgraded yet")?;

        let other_folders = scans.iter().skip(1).filter_map(|scan| {
            Some(OtherFolder {
                path: scan.root.clone(),
                reason: required.folders.get(&scan.root)?.to_string(),
                lacks_own_packages: !scan.unused.is_empty(),
            })
        });
        let mut report =
            UploadReport { other_folders: other_folders.collect(), ..UploadReport::default() };

        let libc = libc_version()
            .filter(|_| required.has_virtualenv)
            .and_then(|installed| needed_libc::highest_version(&scans, installed));

        let mut trees = Vec::new();
        let mut indexes = Vec::new();
        let mut from_rounds = Vec::new();
        for scan in scans {
            let path = scan.root.display().to_string();
            let uploaded = upload::upload_tree(client, container, scan, None)
                .await
                .with_context(|| format!("could not send {}", display_path(&path)))?;
            report.bytes += uploaded.bytes;
            report.new_bytes += uploaded.new_bytes;
            if trees.is_empty() {
                from_rounds = synced.entries_in(&uploaded.index);
            }
            trees.push(SentTree { path, id: uploaded.id });
            indexes.push(uploaded.index);
        }

        if from_rounds.len() > ROUND_RANGES_MAX {
            from_rounds.truncate(ROUND_RANGES_MAX);
            note!(
                "warning: the folder has too many synced files to track, so this job may see \
                 files that the jobs it waits for delete later"
            );
        }

        let snapshot = Snapshot {
            identity: std::fs::metadata(&trees[0].path).ok().as_ref().map(folder_identity),
            folder: trees.remove(0),
            others: trees,
            taken: probe.now,
            after: probe.after.clone(),
            home: home_dir()
                .filter(|home| is_sendable_folder(home))
                .and_then(|home| home.into_os_string().into_string().ok()),
            courier: probe.courier,
            interpreters: required.interpreters.into_iter().collect(),
            libc,
            from_rounds,
            ..Snapshot::default()
        };
        Ok(UploadedSnapshot { snapshot, indexes, report })
    }
}
