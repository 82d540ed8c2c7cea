//! Finds and reads the machine's GPUs: NVIDIA's through NVML, which is loaded at run time, and AMD's through the kernel's files.

use super::gpus::{AMD_GPUS, Card, Reading, VISIBLE_GPUS};
use crate::keeper::is_of_a_task;
use nvml_wrapper::Nvml;
use nvml_wrapper::error::NvmlError;
use rustix::fs::{FileType, major, minor, stat};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The Linux major device number of NVIDIA's GPUs.
const NVIDIA_MAJOR: u32 = 195;
/// The Linux major device number of DRM render nodes.
const RENDER_MAJOR: u32 = 226;
const NVIDIA_CARDS: &str = "/proc/driver/nvidia/gpus";

#[derive(Debug)]
pub(super) enum Driver {
    Nvml(Box<Nvml>),
    /// AMD's driver; holds the path of `/sys/class`.
    Amd(PathBuf),
    /// NVML is unavailable: NVIDIA's GPUs are found by their device files, but their state cannot be read.
    Files,
}

impl Driver {
    pub fn find() -> Driver {
        let classes = Path::new("/sys/class");
        match Nvml::init() {
            Ok(nvml) => Driver::Nvml(Box::new(nvml)),
            Err(_) if !Path::new(NVIDIA_CARDS).exists() && !amd_devices(classes).is_empty() => {
                Driver::Amd(classes.to_owned())
            }
            Err(_) => Driver::Files,
        }
    }

    pub fn is_amd(&self) -> bool {
        matches!(self, Driver::Amd(_))
    }

    pub fn can_read(&self) -> bool {
        !matches!(self, Driver::Files)
    }

    /// The variable that restricts the worker to some of the GPUs.
    pub fn variable(&self) -> &'static str {
        if self.is_amd() { AMD_GPUS } else { VISIBLE_GPUS }
    }

    /// All GPUs, in the order of their numbers. `stated` is how many the operator says there are.
    pub fn cards(&self, stated: u32) -> Vec<Card> {
        let devices = match self {
            Driver::Nvml(nvml) => {
                let card = |index| {
                    let gpu = nvml.device_by_index(index).ok();
                    let number = gpu.as_ref().and_then(|gpu| gpu.minor_number().ok());
                    let device = number.map(|number| nvidia_file(number).unwrap_or((NVIDIA_MAJOR, number)));
                    Card { index, uuid: gpu.and_then(|gpu| gpu.uuid().ok()), device }
                };
                return (0..nvml.device_count().unwrap_or(0)).map(card).collect();
            }
            Driver::Amd(classes) => amd_devices(classes),
            Driver::Files => nvidia_devices(stated),
        };
        (0..).zip(devices).map(|(index, device)| Card { index, uuid: None, device: Some(device) }).collect()
    }

    pub fn read(&self, card: &Card) -> Reading {
        match (self, card.device) {
            (Driver::Nvml(nvml), _) => read_nvidia(nvml, card.index),
            (Driver::Amd(classes), Some((_, number))) => {
                let folder = classes.join(format!("drm/renderD{number}/device"));
                let value = |name| fs::read_to_string(folder.join(name)).ok()?.trim().parse::<u64>().ok();
                Reading {
                    is_lost: !folder.exists(),
                    load_percent: value("gpu_busy_percent").and_then(|load| load.try_into().ok()),
                    used_mib: value("mem_info_vram_used").map(|bytes| bytes >> 20),
                    all_mib: value("mem_info_vram_total").map(|bytes| bytes >> 20),
                    ..Reading::default()
                }
            }
            _ => Reading::default(),
        }
    }
}

fn read_nvidia(nvml: &Nvml, index: u32) -> Reading {
    let gpu = match nvml.device_by_index(index) {
        Ok(gpu) => gpu,
        // Some drivers report a GPU that has fallen off the bus as an unknown error.
        Err(error) => {
            return Reading {
                is_lost: matches!(error, NvmlError::GpuLost | NvmlError::Unknown),
                ..Reading::default()
            };
        }
    };
    let (load, memory) = (gpu.utilization_rates(), gpu.memory_info().ok());
    let processes = gpu.running_compute_processes().unwrap_or_default();
    Reading {
        is_lost: matches!(load, Err(NvmlError::GpuLost)),
        load_percent: load.ok().map(|load| load.gpu),
        used_mib: memory.as_ref().map(|memory| memory.used >> 20),
        all_mib: memory.as_ref().map(|memory| memory.total >> 20),
        has_processes: !processes.is_empty(),
        has_foreign_process: processes.iter().any(|process| is_of_a_task(process.pid) == Some(false)),
    }
}

fn nvidia_file(number: u32) -> Option<(u32, u32)> {
    let file = stat(format!("/dev/nvidia{number}")).ok()?;
    (FileType::from_raw_mode(file.st_mode) == FileType::CharacterDevice)
        .then(|| (major(file.st_rdev), minor(file.st_rdev)))
}

fn nvidia_devices(stated: u32) -> Vec<(u32, u32)> {
    let cards = texts_below(Path::new(NVIDIA_CARDS), "information");
    let numbers: Vec<u32> =
        (0..).zip(&cards).map(|(index, text)| field(text, "Device Minor:").unwrap_or(index)).collect();
    if numbers.is_empty() {
        return (0..stated).map_while(nvidia_file).collect();
    }
    // Prefer the cards that have device files: a container sees all of its host's cards listed, but has files only for its own. Without any
    // files use the whole list, because a host may create them only on first use.
    let files: Vec<_> = numbers.iter().copied().filter_map(nvidia_file).collect();
    if files.is_empty() { numbers.into_iter().map(|number| (NVIDIA_MAJOR, number)).collect() } else { files }
}

fn amd_devices(classes: &Path) -> Vec<(u32, u32)> {
    let nodes = texts_below(&classes.join("kfd/kfd/topology/nodes"), "properties");
    // Skip topology nodes without SIMD units, which are CPUs.
    let gpus = nodes.iter().filter(|text| field(text, "simd_count ") > Some(0));
    gpus.filter_map(|text| Some((RENDER_MAJOR, field(text, "drm_render_minor ")?))).collect()
}

/// The file `name` of each subfolder, in the order of the subfolders' numbers.
fn texts_below(folder: &Path, name: &str) -> Vec<String> {
    let mut folders: Vec<PathBuf> =
        fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    folders.sort_by_key(|path| (path.as_os_str().len(), path.clone()));
    folders.iter().filter_map(|folder| fs::read_to_string(folder.join(name)).ok()).collect()
}

fn field(text: &str, name: &str) -> Option<u32> {
    text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}

/// The driver's name for the model of this machine's GPUs; `None` if there is no driver, or they are of several models.
pub fn gpu_model() -> Option<String> {
    only_model(texts_below(Path::new(NVIDIA_CARDS), "information").into_iter())
}

fn only_model(informations: impl Iterator<Item = String>) -> Option<String> {
    let model =
        |text: String| text.lines().find_map(|line| Some(line.strip_prefix("Model:")?.trim().to_owned()));
    let mut models: BTreeSet<String> =
        informations.filter_map(model).filter(|model| model != "Unknown").collect();
    models.pop_first().filter(|_| models.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpus_have_a_type_only_if_all_are_of_one_model() {
        let of = |models: &[&str]| {
            only_model(models.iter().map(|model| format!("Model: \t\t {model}\nIRQ:   \t\t 140\n")))
        };
        assert_eq!(of(&["NVIDIA A100-SXM4-80GB"; 2]).as_deref(), Some("NVIDIA A100-SXM4-80GB"));
        assert_eq!([of(&["Tesla T4", "Tesla V100"]), of(&["Unknown"]), of(&[])], [None, None, None]);
    }

    #[test]
    fn cards_of_amd_are_found_and_read() {
        let classes = tempfile::tempdir().unwrap();
        for (path, text) in [
            ("kfd/kfd/topology/nodes/0/properties", "simd_count 0\ndrm_render_minor 0\n"),
            ("kfd/kfd/topology/nodes/10/properties", "simd_count 440\ndrm_render_minor 128\n"),
            ("kfd/kfd/topology/nodes/2/properties", "simd_count 440\ndrm_render_minor 129\n"),
            ("drm/renderD129/device/gpu_busy_percent", "37\n"),
            ("drm/renderD129/device/mem_info_vram_used", "3145728\n"),
        ] {
            let path = classes.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let driver = Driver::Amd(classes.path().to_owned());
        let cards = driver.cards(0);
        assert_eq!(
            cards.iter().map(|card| card.device).collect::<Vec<_>>(),
            [Some((226, 129)), Some((226, 128))]
        );
        assert_eq!(
            driver.read(&cards[0]),
            Reading { load_percent: Some(37), used_mib: Some(3), ..Reading::default() }
        );
        assert!(driver.read(&cards[1]).is_lost);
    }
}
