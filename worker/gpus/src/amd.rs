//! Reads AMD's GPUs from the kernel's files.

use crate::kernel_files::{needed_groups, parse_field, read_in_subdirectories};
use crate::{Card, GpuProbe, GpuReading};
use lote_types::model::{FaultSubject, MachineFault};
use rustix::fs::{Access, access};
use std::fs;
use std::path::{Path, PathBuf};

/// The Linux major device number of DRM render nodes.
const MAJOR: u32 = 226;
pub(super) const TOPOLOGY_NODES_DIR: &str = "sys/class/kfd/kfd/topology/nodes";
const COMPUTE_FILE: &str = "dev/kfd";
/// The kernel's files do not mark built-in graphics, so its size has to: firmware rarely sets more
/// memory aside for it.
const BUILT_IN_MIB_MAX: u64 = 4_096;
/// Larger built-in graphics, such as that of a Ryzen AI Max, is meant for computing.
const BUILT_IN_SIMDS_MAX: u32 = 32;

/// `root` is the root of the file system.
pub(super) fn probe(root: &Path) -> GpuProbe {
    let nodes = read_in_subdirectories(&root.join(TOPOLOGY_NODES_DIR), "properties");
    let gpus = nodes.iter().filter_map(|text| {
        // Topology nodes without SIMD units are CPUs.
        let simds = parse_field(text, "simd_count ").filter(|simds| *simds > 0)?;
        Some((simds, parse_field(text, "drm_render_minor ")?))
    });

    let mut cards = Vec::new();
    for (index, (simds, number)) in (0..).zip(gpus) {
        let reading = read_state(&root.join(format!("sys/class/drm/renderD{number}/device")));
        let card = Card {
            index,
            device: Some((MAJOR, number)),
            groups: needed_groups(&device_files(root, [number])),
            is_built_in: simds <= BUILT_IN_SIMDS_MAX
                && reading.all_mib.is_some_and(|mib| mib <= BUILT_IN_MIB_MAX),
            ..Card::default()
        };
        cards.push((card, reading));
    }

    let has_real_card = cards.iter().any(|(card, _)| !card.is_built_in);
    let fault = if has_real_card { check_access(root).err() } else { None };
    GpuProbe { cards, is_amd: true, fault }
}

/// The files that a process opens to compute on the GPUs with these render nodes.
pub fn device_files(root: &Path, numbers: impl IntoIterator<Item = u32>) -> Vec<PathBuf> {
    let nodes = numbers.into_iter().map(|number| root.join(format!("dev/dri/renderD{number}")));
    nodes.chain([root.join(COMPUTE_FILE)]).collect()
}

fn check_access(root: &Path) -> Result<(), MachineFault> {
    access(root.join(COMPUTE_FILE), Access::READ_OK | Access::WRITE_OK).map_err(|error| {
        let message = format!(
            "no GPUs are offered, because /{COMPUTE_FILE} cannot be opened: {error}; add the \
             worker's user to the file's group or, if the worker runs in a container, pass the \
             device to the container"
        );
        MachineFault::fatal(FaultSubject::Gpus, &message)
    })
}

fn read_state(directory: &Path) -> GpuReading {
    let value = |name| fs::read_to_string(directory.join(name)).ok()?.trim().parse::<u64>().ok();
    GpuReading {
        is_lost: !directory.exists(),
        load_percent: value("gpu_busy_percent").and_then(|load| load.try_into().ok()),
        used_mib: value("mem_info_vram_used").map(|bytes| bytes >> 20),
        all_mib: value("mem_info_vram_total").map(|bytes| bytes >> 20),
        ..GpuReading::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cards_of_amd_are_found_and_read() {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in [
            ("kfd/kfd/topology/nodes/0/properties", "simd_count 0\ndrm_render_minor 0\n"),
            ("kfd/kfd/topology/nodes/10/properties", "simd_count 440\ndrm_render_minor 128\n"),
            ("kfd/kfd/topology/nodes/2/properties", "simd_count 440\ndrm_render_minor 129\n"),
            ("drm/renderD129/device/gpu_busy_percent", "37\n"),
            ("drm/renderD129/device/mem_info_vram_used", "3145728\n"),
        ] {
            let path = root.path().join("sys/class").join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }

        let GpuProbe { cards, fault, .. } = probe(root.path());
        let devices: Vec<_> = cards.iter().map(|(card, _)| card.device).collect();
        assert_eq!(devices, [Some((226, 129)), Some((226, 128))]);
        assert_eq!(
            cards[0].1,
            GpuReading { load_percent: Some(37), used_mib: Some(3), ..GpuReading::default() }
        );
        assert!(cards[1].1.is_lost);
        assert!(fault.unwrap().message.contains("/dev/kfd cannot be opened"));
    }
}
