//! Reads NVIDIA's GPUs through NVML, which is loaded at run time. Without NVML the kernel's files
//! name the GPUs, but not their state.

use crate::kernel_files::{needed_groups, parse_field, read_in_subdirectories};
use crate::{Card, CardProcesses, GpuProbe, GpuReading};
use lote_keeper::belongs_to_task;
use lote_types::model::{FaultSubject, GpuProblem, MachineFault};
use nvml_wrapper::enum_wrappers::device::{ComputeMode, EccCounter, MemoryError};
use nvml_wrapper::enums::device::UsedGpuMemory;
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::struct_wrappers::device::ProcessInfo;
use nvml_wrapper::{Device, Nvml};
use rustix::fs::{FileType, major, minor, stat};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};

/// The Linux major device number of NVIDIA's GPUs.
const MAJOR: u32 = 195;
pub(super) const GPUS_DIR: &str = "/proc/driver/nvidia/gpus";
const UVM_FILE: &str = "/dev/nvidia-uvm";

/// A card that the kernel's module lists.
#[derive(Debug, PartialEq, Eq)]
struct ListedCard {
    /// The number of its device file.
    number: u32,
    model: Option<String>,
}

impl ListedCard {
    fn parse(index: u32, information: &str) -> ListedCard {
        let model = information.lines().find_map(|line| line.strip_prefix("Model:"));
        ListedCard {
            number: parse_field(information, "Device Minor:").unwrap_or(index),
            model: model.map(str::trim).filter(|model| *model != "Unknown").map(str::to_owned),
        }
    }
}

/// A process that has memory on a card.
#[derive(Debug, Clone, Copy)]
struct CardUser {
    pid: u32,
    is_foreign: bool,
    /// 0 if the driver does not tell.
    used_mib: u64,
}

impl CardUser {
    fn of(process: &ProcessInfo) -> CardUser {
        let used_mib = match process.used_gpu_memory {
            UsedGpuMemory::Used(bytes) => bytes >> 20,
            UsedGpuMemory::Unavailable => 0,
        };
        let is_foreign = belongs_to_task(process.pid) == Some(false);
        CardUser { pid: process.pid, is_foreign, used_mib }
    }
}

pub(super) fn probe(configured_count: u32) -> GpuProbe {
    let info_files = read_in_subdirectories(Path::new(GPUS_DIR), "information");
    let listed: Vec<ListedCard> =
        (0..).zip(&info_files).map(|(index, text)| ListedCard::parse(index, text)).collect();
    let nvml_cards = Nvml::init().and_then(|nvml| {
        Ok((0..nvml.device_count()?).map(|index| read_card(&nvml, index, &listed)).collect())
    });

    let (cards, fault) = match nvml_cards {
        Ok(cards) => (cards, None),
        Err(error) => {
            let numbers = (0..).zip(device_file_numbers(&listed, configured_count));
            let cards = numbers.map(|(index, number)| {
                (card_from_device_file(index, number, &listed), GpuReading::default())
            });
            (cards.collect(), classify_error(&error, !listed.is_empty()))
        }
    };
    GpuProbe { cards, is_amd: false, fault }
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
fn read_card(nvml: &Nvml, index: u32, listed: &[ListedCard]) -> (Card, GpuReading) {
    let unknown = Card { index, ..Card::default() };
    // Whatever keeps NVML from a GPU keeps CUDA from it too.
    let Ok(gpu) = nvml.device_by_index(index) else {
        return (unknown, GpuReading { is_lost: true, ..GpuReading::default() });
    };

    let from_files =
        gpu.minor_number().map_or(unknown, |number| card_from_device_file(index, number, listed));
    let card = Card {
        uuid: gpu.uuid().ok(),
        model: from_files.model.or_else(|| gpu.name().ok()),
        is_partitioned: gpu.mig_mode().is_ok_and(|mode| mode.current != 0),
        lacks_persistence: gpu.is_in_persistent_mode().is_ok_and(|is_on| !is_on),
        ..from_files
    };
    (card, read_state(&gpu))
}

fn read_state(gpu: &Device) -> GpuReading {
    let load = gpu.utilization_rates();
    let memory = gpu.memory_info().ok();
    let used_mib = memory.as_ref().map(|memory| memory.used >> 20);

    let to_users = |listed: Vec<ProcessInfo>| listed.iter().map(CardUser::of).collect::<Vec<_>>();
    let computing = gpu.running_compute_processes().map(to_users);
    let drawing = gpu.running_graphics_processes().map(to_users);

    GpuReading {
        is_lost: matches!(load, Err(NvmlError::GpuLost | NvmlError::ResetRequired)),
        defect: find_defect(gpu),
        load_percent: load.ok().map(|load| load.gpu),
        used_mib,
        all_mib: memory.map(|memory| memory.total >> 20),
        processes: summarise_processes(computing, drawing, used_mib.unwrap_or(0)),
    }
}

/// Returns `None` if the driver's lists are missing or incomplete.
fn summarise_processes(
    computing: Result<Vec<CardUser>, NvmlError>,
    drawing: Result<Vec<CardUser>, NvmlError>,
    used_mib: u64,
) -> Option<CardProcesses> {
    let computing = computing.ok()?;
    let drawing = match drawing {
        Ok(drawing) => drawing,
        // This list will never come, and must not take the other one along.
        Err(
            NvmlError::NotSupported
            | NvmlError::NoPermission
            | NvmlError::FunctionNotFound
            | NvmlError::FailedToLoadSymbol(_),
        ) => Vec::new(),
        Err(_) => return None,
    };

    // A process that both computes and draws is in both lists.
    let by_pid: BTreeMap<u32, CardUser> =
        drawing.iter().chain(&computing).map(|user| (user.pid, *user)).collect();
    let users: Vec<CardUser> = by_pid.into_values().collect();

    Some(CardProcesses {
        has_computing: !computing.is_empty(),
        has_foreign: computing.iter().any(|user| user.is_foreign),
        foreign_mib: foreign_mib(&users, used_mib),
    })
}

fn find_defect(gpu: &Device) -> Option<GpuProblem> {
    if gpu.compute_mode().is_ok_and(|mode| mode == ComputeMode::Prohibited) {
        return Some(GpuProblem::Prohibited);
    }

    let errors = gpu.total_ecc_errors(MemoryError::Uncorrected, EccCounter::Volatile);
    errors.is_ok_and(|count| count > 0).then_some(GpuProblem::MemoryErrors)
}

/// How much of a card's `used_mib` is held outside Lote.
fn foreign_mib(users: &[CardUser], used_mib: u64) -> u64 {
    // Some drivers do not tell the memory of single processes.
    let are_unmeasured_and_foreign = users.iter().all(|user| user.is_foreign && user.used_mib == 0);
    if !users.is_empty() && are_unmeasured_and_foreign {
        return used_mib;
    }
    users.iter().filter(|user| user.is_foreign).map(|user| user.used_mib).sum()
}

fn card_from_device_file(index: u32, number: u32, listed: &[ListedCard]) -> Card {
    Card {
        index,
        model: listed.iter().find(|card| card.number == number).and_then(|card| card.model.clone()),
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
fn device_file_numbers(listed: &[ListedCard], configured_count: u32) -> Vec<u32> {
    let has_file = |number: &u32| device_numbers(*number).is_some();
    let listed: Vec<u32> = listed.iter().map(|card| card.number).collect();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_lists_the_model_and_the_device_file_of_each_card() {
        assert_eq!(
            ListedCard::parse(0, "Model: \t\t Tesla T4\nIRQ:   \t\t 140\nDevice Minor: \t 3\n"),
            ListedCard { number: 3, model: Some("Tesla T4".to_owned()) }
        );
        assert_eq!(
            ListedCard::parse(1, "Model: \t\t Unknown\n"),
            ListedCard { number: 1, model: None }
        );
    }

    #[test]
    fn a_list_of_processes_that_fails_is_not_an_empty_one() {
        let listed = || Ok(vec![CardUser { pid: 1, is_foreign: true, used_mib: 400 }]);
        let busy = CardProcesses { has_computing: true, has_foreign: true, foreign_mib: 400 };

        for (computing, drawing, expected) in [
            (Ok(Vec::new()), Ok(Vec::new()), Some(CardProcesses::default())),
            (listed(), listed(), Some(busy)),
            (listed(), Err(NvmlError::NotSupported), Some(busy)),
            (Ok(Vec::new()), Err(NvmlError::Unknown), None),
            (Err(NvmlError::Unknown), Ok(Vec::new()), None),
            (Err(NvmlError::NotSupported), Err(NvmlError::NotSupported), None),
        ] {
            assert_eq!(summarise_processes(computing, drawing, 1_000), expected);
        }
    }

    #[test]
    fn only_the_memory_of_processes_outside_lote_is_foreign() {
        let foreign = |used_mib| CardUser { pid: 1, is_foreign: true, used_mib };
        let task = |used_mib| CardUser { pid: 2, is_foreign: false, used_mib };
        for (users, expected) in [
            (vec![], 0),
            (vec![task(900)], 0),
            (vec![foreign(4), task(900)], 4),
            (vec![foreign(400), foreign(500)], 900),
            (vec![foreign(0)], 1_000),
            (vec![foreign(0), task(0)], 0),
        ] {
            assert_eq!(foreign_mib(&users, 1_000), expected, "{users:?}");
        }
    }
}
