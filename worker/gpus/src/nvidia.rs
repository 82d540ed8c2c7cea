//! Reads NVIDIA's GPUs through NVML, which is loaded at run time. Without NVML the kernel's files
//! name the GPUs, but not their state.

use super::{Card, GpuProbe, GpuReading, needed_groups, parse_field, read_in_subdirectories};
use lote_keeper::belongs_to_task;
use lote_types::model::{FaultSubject, MachineFault};
use nvml_wrapper::Nvml;
use nvml_wrapper::error::NvmlError;
use rustix::fs::{FileType, major, minor, stat};
use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};

/// The Linux major device number of NVIDIA's GPUs.
const MAJOR: u32 = 195;
pub(super) const GPUS_DIR: &str = "/proc/driver/nvidia/gpus";
const UVM_FILE: &str = "/dev/nvidia-uvm";

pub(super) fn probe(configured_count: u32) -> GpuProbe {
    let info_files = read_in_subdirectories(Path::new(GPUS_DIR), "information");
    let nvml_cards = Nvml::init().and_then(|nvml| {
        Ok((0..nvml.device_count()?).map(|index| read_card(&nvml, index)).collect())
    });

    let (cards, fault) = match nvml_cards {
        Ok(cards) => (cards, None),
        Err(error) => {
            let numbers = (0..).zip(device_file_numbers(&info_files, configured_count));
            let cards = numbers.map(|(index, number)| {
                (card_from_device_file(index, number), GpuReading::default())
            });
            (cards.collect(), classify_error(&error, !info_files.is_empty()))
        }
    };
    GpuProbe { cards, is_amd: false, model: common_model(info_files.into_iter()), fault }
}

/// Judges an error of NVML; `None` if the machine simply has no GPU of NVIDIA. `has_module`: the
/// kernel's module lists GPUs.
fn classify_error(error: &NvmlError, has_module: bool) -> Option<MachineFault> {
    let cause = match error {
        NvmlError::LibloadingError(_)
        | NvmlError::LibraryNotFound
        | NvmlError::FailedToLoadSymbol(_)
        | NvmlError::NotSupported => {
            let message = format!(
                "the load and health of the GPUs cannot be monitored, because libnvidia-ml.so.1 \
                 could not be loaded ({error}); install this library, which is part of NVIDIA's \
                 driver"
            );
            return has_module.then(|| MachineFault::warning(FaultSubject::Gpus, &message));
        }
        // Machines without a GPU have the library if they share a disk image with the others.
        NvmlError::DriverNotLoaded if !has_module && !has_card_on_bus() => return None,
        NvmlError::DriverNotLoaded => {
            "is not loaded; run `modprobe nvidia` to load it or to see why it fails".to_owned()
        }
        NvmlError::LibRmVersionMismatch => {
            "reports a driver/library version mismatch, which is common after an upgrade; reboot \
             the machine"
                .to_owned()
        }
        error => {
            format!("returned an error ({error}); check `nvidia-smi` and `dmesg` on that machine")
        }
    };

    Some(MachineFault::fatal(
        FaultSubject::Gpus,
        &format!("no GPUs are offered, because NVIDIA's driver {cause}"),
    ))
}

/// Whether a display controller of NVIDIA is on the PCI bus, and no driver has taken it.
fn has_card_on_bus() -> bool {
    let devices = read_in_subdirectories(Path::new("/sys/bus/pci/devices"), "uevent");
    devices.iter().any(|text| {
        text.contains("PCI_ID=10DE:") && text.contains("PCI_CLASS=3") && !text.contains("DRIVER=")
    })
}

/// A figure that the GPU does not give stays unknown: many models lack some.
fn read_card(nvml: &Nvml, index: u32) -> (Card, GpuReading) {
    let unknown = Card { index, ..Card::default() };
    // Whatever keeps NVML from a GPU keeps CUDA from it too.
    let Ok(gpu) = nvml.device_by_index(index) else {
        return (unknown, GpuReading { is_lost: true, ..GpuReading::default() });
    };
    let card = Card {
        uuid: gpu.uuid().ok(),
        is_partitioned: gpu.mig_mode().is_ok_and(|mode| mode.current != 0),
        lacks_persistence: gpu.is_in_persistent_mode().is_ok_and(|is_on| !is_on),
        ..gpu.minor_number().map_or(unknown, |number| card_from_device_file(index, number))
    };

    let load = gpu.utilization_rates();
    let memory = gpu.memory_info().ok();
    let processes = gpu.running_compute_processes().unwrap_or_default();
    let reading = GpuReading {
        is_lost: matches!(load, Err(NvmlError::GpuLost | NvmlError::ResetRequired)),
        load_percent: load.ok().map(|load| load.gpu),
        used_mib: memory.as_ref().map(|memory| memory.used >> 20),
        all_mib: memory.as_ref().map(|memory| memory.total >> 20),
        has_processes: !processes.is_empty(),
        has_foreign_process: processes
            .iter()
            .any(|process| belongs_to_task(process.pid) == Some(false)),
    };
    (card, reading)
}

fn card_from_device_file(index: u32, number: u32) -> Card {
    Card {
        index,
        device: Some(device_numbers(number).unwrap_or((MAJOR, number))),
        groups: needed_groups(&[device_path(number).as_str(), "/dev/nvidiactl", UVM_FILE]),
        ..Card::default()
    }
}

fn device_path(number: u32) -> String {
    format!("/dev/nvidia{number}")
}

fn device_numbers(number: u32) -> Option<(u32, u32)> {
    let metadata = stat(device_path(number)).ok()?;
    (FileType::from_raw_mode(metadata.st_mode) == FileType::CharacterDevice)
        .then(|| (major(metadata.st_rdev), minor(metadata.st_rdev)))
}

/// The numbers of the GPUs' device files.
fn device_file_numbers(info_files: &[String], configured_count: u32) -> Vec<u32> {
    let has_file = |number: &u32| device_numbers(*number).is_some();
    let listed: Vec<u32> = (0..)
        .zip(info_files)
        .map(|(index, text)| parse_field(text, "Device Minor:").unwrap_or(index))
        .collect();
    if listed.is_empty() {
        return (0..configured_count).take_while(has_file).collect();
    }

    // Prefer the cards that have device files: a container sees all of its host's cards listed, but
    // has files only for its own. Without any files use the whole list, because a host may create
    // them only on first use.
    let with_file: Vec<u32> = listed.iter().copied().filter(has_file).collect();
    if with_file.is_empty() { listed } else { with_file }
}

/// Loads `nvidia_uvm` if it is missing. CUDA would do that through a set-user-ID program, which has
/// no effect in most tasks.
pub fn load_cuda_module() -> Result<(), MachineFault> {
    let is_loaded =
        [UVM_FILE, "/sys/module/nvidia_uvm"].iter().all(|path| Path::new(path).exists());
    if is_loaded || !Path::new(GPUS_DIR).exists() {
        return Ok(());
    }

    let reason =
        match Command::new("nvidia-modprobe").args(["-u", "-c=0"]).stdout(Stdio::null()).status() {
            Ok(status) if status.success() => return Ok(()),
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        };
    let message = format!(
        "CUDA may not start, because `nvidia-modprobe -u -c=0` failed ({reason}); install \
         nvidia-modprobe, or load nvidia_uvm and create {UVM_FILE} at boot"
    );
    Err(MachineFault::warning(FaultSubject::Gpus, &message))
}

fn common_model(info_files: impl Iterator<Item = String>) -> Option<String> {
    let model = |text: String| {
        text.lines().find_map(|line| Some(line.strip_prefix("Model:")?.trim().to_owned()))
    };
    let mut models: BTreeSet<String> =
        info_files.filter_map(model).filter(|model| model != "Unknown").collect();
    models.pop_first().filter(|_| models.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpus_have_a_type_only_if_all_are_of_one_model() {
        let of = |models: &[&str]| {
            common_model(
                models.iter().map(|model| format!("Model: \t\t {model}\nIRQ:   \t\t 140\n")),
            )
        };
        assert_eq!(of(&["NVIDIA A100-SXM4-80GB"; 2]).as_deref(), Some("NVIDIA A100-SXM4-80GB"));
        assert_eq!(
            [of(&["Tesla T4", "Tesla V100"]), of(&["Unknown"]), of(&[])],
            [None, None, None]
        );
    }
}
