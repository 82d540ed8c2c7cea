//! Takes the snapshot of a project: lists the project's folder and the other folders that it needs,
//! and uploads each as a tree (a packed folder).

use super::environments::{self, Needs};
use super::rules::IGNORE_FILE;
use super::scan::{Purpose, Scan};
use super::{base_python, home, shown, some_of, upload, warnings};
use anyhow::Context;
use indicatif::DecimalBytes;
use lote_api::folder::Sights;
use lote_client::Client;
use lote_shared::folders::is_python_environment;
use lote_shared::folders::write_back::identity_of;
use lote_types::spec::folder::{SentTree, Snapshot, may_travel};
use std::path::{Path, PathBuf};

pub struct Listed {
    /// The file list of each folder, starting with the project's folder.
    scans: Vec<Scan>,
    needs: Needs,
}

impl Listed {
    /// Lists the folders of a snapshot. With `is_limited`, refuses large folders unless they are
    /// environments or the user named them. `named` are the paths that the job mentions. Blocking.
    pub fn of(
        folder: &Path,
        with: &[PathBuf],
        program: Option<&str>,
        named: &[PathBuf],
        is_limited: bool,
    ) -> anyhow::Result<Listed> {
        let folder = &folder.canonicalize().with_context(|| shown(folder))?;
        let own = Scan::of(folder, Purpose::Snapshot)?;
        if is_limited {
            own.check_size()?;
        }

        let mut needs = Needs::default();
        needs.add_parts(folder);
        own.environments.iter().for_each(|inner| needs.add(inner, "environment"));
        needs.add_active(folder);
        program.into_iter().for_each(|program| needs.add_program(folder, program));

        let with: Vec<PathBuf> = with.iter().map(|path| environments::tidy(path)).collect();
        for path in &with {
            Scan::of(path, Purpose::Snapshot)
                .context("--with")?
                .environments
                .iter()
                .for_each(|inner| needs.add(inner, "environment"));
            needs.add(path, "--with");
        }

        let mut scans = vec![own];
        // Base Pythons come last, because the other folders decide how much of them is needed.
        let mut paths: Vec<&PathBuf> = needs.folders.keys().collect();
        paths.sort_by_cached_key(|path| needs.is_only_interpreter(path));
        for path in paths {
            // The innermost scanned folder that contains this path may already include the path, or
            // may have left it out on purpose.
            let outer = scans
                .iter()
                .filter(|scan| path.starts_with(&scan.root))
                .max_by_key(|scan| &scan.root);
            if outer.is_none_or(|outer| {
                !outer.has(path) && (with.contains(path) || outer.root != *folder)
                    || outer.environments.contains(path)
            }) {
                let unused = if needs.is_only_interpreter(path) {
                    base_python::unused_packages(path, named, &scans)
                } else {
                    Vec::new()
                };

                let scan = Scan::without(path, Purpose::Snapshot, unused)?;
                if is_limited && !is_python_environment(path) && !with.contains(path) {
                    scan.check_size().with_context(|| format!("it needs {}", shown(path)))?;
                }
                scans.push(scan);
            }
        }

        Ok(Listed { scans, needs })
    }

    /// Lists one folder, without the environments that it may need. Blocking.
    pub fn alone(folder: &Path) -> anyhow::Result<Listed> {
        Ok(Listed { scans: vec![Scan::of(folder, Purpose::Snapshot)?], needs: Needs::default() })
    }

    /// The project's folder.
    pub fn folder(&self) -> &Path {
        &self.scans[0].root
    }

    /// Whether a path lies in one of the snapshot's folders. It need not exist.
    pub fn covers(&self, path: &Path) -> bool {
        let real = path.ancestors().find_map(|part| part.canonicalize().ok()).unwrap_or_default();
        self.scans.iter().any(|scan| path.starts_with(&scan.root) || real.starts_with(&scan.root))
    }

    /// Names the files that are left out although `program` probably needs them.
    pub fn warnings(&self, program: Option<&str>) -> Vec<String> {
        let mut warnings = Vec::new();

        let of_program = match program {
            Some("uv") => Some(".venv"),
            program => program.filter(|program| program.contains('/')),
        };
        let needed = environments::active()
            .into_iter()
            .chain(of_program.map(|name| self.folder().join(name)));

        let is_left_out = |path: &PathBuf| {
            path.starts_with(self.folder())
                && path.exists()
                && !self.scans.iter().any(|scan| scan.has(path))
        };
        if let Some(path) = needed.map(|path| environments::tidy(&path)).find(is_left_out) {
            warnings.push(format!(
                "{IGNORE_FILE} leaves out {}, so tasks cannot use it; remove its pattern to send \
                 it",
                shown(path)
            ));
        }

        let dangling =
            self.scans[0].links_out_of(&self.scans).filter(|(_, target)| self.covers(target));
        let dangling = some_of(dangling.map(|(link, _)| shown(link)));
        if !dangling.is_empty() {
            warnings.push(format!(
                "these links lead to files that are left out: {dangling}; a line such as `!.git` \
                 in {IGNORE_FILE} sends a folder"
            ));
        }
        warnings
    }

    /// Names the links that lead out of the snapshot, and what helps. Empty if there are none.
    fn outward_links(&self) -> String {
        let outward =
            self.scans[0].links_out_of(&self.scans).filter(|(_, target)| !self.covers(target));
        let (links, targets): (Vec<_>, Vec<_>) = outward.unzip();
        if links.is_empty() {
            return String::new();
        }
        format!(
            "{}; {}",
            some_of(links.into_iter().map(shown)),
            warnings::how_to_bring(self.folder(), &targets)
        )
    }

    /// Uploads the folders. Returns the snapshot, and the end of a sentence that tells the user
    /// what was sent.
    pub async fn send(
        self,
        client: &Client,
        sights: &Sights,
    ) -> anyhow::Result<(Snapshot, String)> {
        let outward_links = self.outward_links();
        let Listed { scans, needs } = self;
        let container = sights.container.as_deref().context("the cluster is not upgraded yet")?;

        let others = scans.iter().skip(1).filter_map(|scan| {
            let lack = if scan.unused.is_empty() { "" } else { ", without its own packages" };
            Some(format!("{} ({}{lack})", shown(&scan.root), needs.folders.get(&scan.root)?))
        });
        let lists = [
            ("with it", others.collect::<Vec<_>>().join(", ")),
            (
                "these links lead outside, so results written through them do not come back in \
                 place",
                outward_links,
            ),
        ];

        let mut trees = Vec::new();
        let mut bytes = 0;
        let mut new = 0;
        for scan in scans {
            let path = scan.root.display().to_string();
            let sent = upload::send(client, container, scan, None)
                .await
                .with_context(|| format!("sending {}", shown(&path)))?;
            (bytes, new) = (bytes + sent.bytes, new + sent.new_bytes);
            trees.push(SentTree { path, id: sent.id });
        }

        let new = match new {
            0 => "nothing".to_owned(),
            _ if new >= bytes => "all".to_owned(),
            _ => DecimalBytes(new).to_string(),
        };
        let lists = lists
            .iter()
            .filter(|(_, list)| !list.is_empty())
            .map(|(title, list)| format!("\nlote: {title}: {list}"));
        let told = format!("({}, {new} new){}", DecimalBytes(bytes), lists.collect::<String>());

        let snapshot = Snapshot {
            identity: std::fs::metadata(&trees[0].path).ok().as_ref().map(identity_of),
            folder: trees.remove(0),
            others: trees,
            taken: sights.now,
            after: sights.after.clone(),
            home: home()
                .filter(|home| may_travel(home))
                .and_then(|home| home.into_os_string().into_string().ok()),
            courier: sights.courier,
            interpreters: needs.interpreters.into_iter().collect(),
            libc: lote_shared::c_library::libc_version().filter(|_| needs.has_virtualenv),
            ..Snapshot::default()
        };
        Ok((snapshot, told))
    }
}
