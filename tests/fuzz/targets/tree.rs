//! Folder trees: an accepted index has no path that leaves its folder or passes through a link.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lote_shared::snapshots::archive;
use lote_shared::snapshots::index::{TreeEntry, TreeIndex, as_path, split};
use std::io::{Cursor, sink};
use std::path::Component;

fuzz_target!(|bytes: &[u8]| {
    let mut tree = Cursor::new(bytes);
    if let Ok((index, _)) = archive::open(&mut tree) {
        index.with_offsets().for_each(|item| _ = archive::extract(&mut tree, item, &mut sink()));
    }
    let Ok(index) = TreeIndex::decode(bytes) else { return };
    assert_eq!(TreeIndex::decode(&index.encode().unwrap()).unwrap(), index);
    for entry in &index.entries {
        let (folder, _) = split(&entry.path);
        assert!(as_path(&entry.path).components().all(|part| matches!(part, Component::Normal(_))));
        assert!(index.below(folder).any(|found| found == entry));
        assert!(
            entry.content.is_none()
                || folder.is_empty()
                || index.get(folder).is_some_and(TreeEntry::is_folder)
        );
    }
});
