//! The few calls of CUDA's driver library and of HIP that show whether a program can use a GPU.
//! Both are loaded at run time.

#![expect(unsafe_code, reason = "the libraries have a C interface")]

use libloading::Library;
use serde::{Deserialize, Serialize};
use std::ffi::{CStr, c_char, c_int, c_uint, c_void};
use std::ptr::{null, null_mut};

const ALLOCATED_BYTES: usize = 1 << 20;
const CUDA_LIBRARIES: [&str; 1] = ["libcuda.so.1"];
const HIP_LIBRARIES: [&str; 5] = [
    "libamdhip64.so",
    "libamdhip64.so.7",
    "libamdhip64.so.6",
    "libamdhip64.so.5",
    "/opt/rocm/lib/libamdhip64.so",
];

// CUDA and HIP use the same numbers.
const SUCCESS: c_int = 0;
const OUT_OF_MEMORY: c_int = 2;
const DEVICE_UNAVAILABLE: c_int = 46;
const NO_DEVICE: c_int = 100;

type Pointer = *mut c_void;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum RuntimeError {
    NoLibrary(String),
    /// Another process has the GPU, or all its memory.
    Busy(String),
    Failed(String),
}

pub struct GpuRuntime {
    library: &'static Library,
    is_hip: bool,
}

/// Calls a function of the library, and turns its status into a `Result`. Each argument is written
/// with its C type.
macro_rules! call {
    ($runtime:expr, $name:expr, $($value:expr => $type:ty),*) => {
        $runtime.function::<unsafe extern "C" fn($($type),*) -> c_int>($name)
            .and_then(|function| $runtime.check($name, function($($value),*)))
    };
}

impl GpuRuntime {
    pub fn load(is_hip: bool) -> Result<GpuRuntime, RuntimeError> {
        let names: &[&str] = if is_hip { &HIP_LIBRARIES } else { &CUDA_LIBRARIES };
        let mut first_error = None;
        for name in names {
            // SAFETY: any program of the task's user would load the same library.
            match unsafe { Library::new(name) } {
                // Leak the library, because its threads run until the process ends.
                Ok(library) => {
                    return Ok(GpuRuntime { library: Box::leak(Box::new(library)), is_hip });
                }
                Err(error) => _ = first_error.get_or_insert(error.to_string()),
            }
        }
        Err(RuntimeError::NoLibrary(first_error.unwrap_or_default()))
    }

    /// Starts the library, and returns the UUID of each visible GPU. Workers know no UUIDs of AMD's
    /// cards.
    pub fn devices(&self) -> Result<Vec<Option<String>>, RuntimeError> {
        let first_call = if self.is_hip { "hipGetDeviceCount" } else { "cuInit" };
        let mut count: c_int = 0;
        // SAFETY: the types are those of cuda.h and hip_runtime_api.h, and `count` outlives the
        // calls.
        unsafe {
            let status = if self.is_hip {
                self.function::<unsafe extern "C" fn(*mut c_int) -> c_int>(first_call)?(
                    &raw mut count,
                )
            } else {
                self.function::<unsafe extern "C" fn(c_uint) -> c_int>(first_call)?(0)
            };
            if status == NO_DEVICE {
                return Ok(Vec::new());
            }
            self.check(first_call, status)?;

            if self.is_hip {
                return Ok((0..count).map(|_| None).collect());
            }
            call!(self, "cuDeviceGetCount", &raw mut count => *mut c_int)?;
        }
        (0..count).map(|index| self.uuid(index).map(Some)).collect()
    }

    fn uuid(&self, index: c_int) -> Result<String, RuntimeError> {
        let mut device: c_int = 0;
        let mut bytes = [0; 16];
        // SAFETY: the types are those of cuda.h, and the variables outlive the calls.
        unsafe {
            call!(self, "cuDeviceGet", &raw mut device => *mut c_int, index => c_int)?;
            // This first version of the function names the whole card, also for a part of it (MIG).
            call!(self, "cuDeviceGetUuid", &raw mut bytes => *mut [u8; 16], device => c_int)?;
        }
        Ok(format!("GPU-{}", uuid::Uuid::from_bytes(bytes)))
    }

    /// Allocates a little memory on a GPU, and frees it.
    pub fn allocate(&self, index: c_int) -> Result<(), RuntimeError> {
        if self.is_hip {
            let mut memory: Pointer = null_mut();
            // SAFETY: the types are those of hip_runtime_api.h, and `memory` outlives the calls.
            return unsafe {
                call!(self, "hipSetDevice", index => c_int)?;
                call!(
                    self,
                    "hipMalloc",
                    &raw mut memory => *mut Pointer,
                    ALLOCATED_BYTES => usize
                )?;
                call!(self, "hipFree", memory => Pointer)
            };
        }

        let mut device: c_int = 0;
        let mut context: Pointer = null_mut();
        let mut memory: u64 = 0;
        // SAFETY: the types are those of cuda.h, and the variables outlive the calls.
        unsafe {
            call!(self, "cuDeviceGet", &raw mut device => *mut c_int, index => c_int)?;
            call!(
                self,
                "cuCtxCreate_v2",
                &raw mut context => *mut Pointer,
                0 => c_uint,
                device => c_int
            )?;
            call!(self, "cuMemAlloc_v2", &raw mut memory => *mut u64, ALLOCATED_BYTES => usize)?;
            call!(self, "cuCtxDestroy_v2", context => Pointer)
        }
    }

    /// # Safety
    /// `F` must be the type of the function.
    unsafe fn function<F: Copy>(&self, name: &str) -> Result<F, RuntimeError> {
        // SAFETY: the caller gives the type, and the library is never unloaded.
        let symbol = unsafe { self.library.get::<F>(name.as_bytes()) };
        symbol.map(|symbol| *symbol).map_err(|error| RuntimeError::Failed(error.to_string()))
    }

    fn check(&self, function: &str, status: c_int) -> Result<(), RuntimeError> {
        let text = || {
            format!(
                "{function} returned {status} ({})",
                self.error_name(status).unwrap_or("unknown error")
            )
        };
        match status {
            SUCCESS => Ok(()),
            OUT_OF_MEMORY | DEVICE_UNAVAILABLE => Err(RuntimeError::Busy(text())),
            _ => Err(RuntimeError::Failed(text())),
        }
    }

    fn error_name(&self, status: c_int) -> Option<&'static str> {
        type OfHip = unsafe extern "C" fn(c_int) -> *const c_char;
        type OfCuda = unsafe extern "C" fn(c_int, *mut *const c_char) -> c_int;

        let mut name = null();
        // SAFETY: the types are those of the headers. Both functions give a static string, or null.
        unsafe {
            if self.is_hip {
                name = self.function::<OfHip>("hipGetErrorName").ok()?(status);
            } else {
                self.function::<OfCuda>("cuGetErrorName").ok()?(status, &raw mut name);
            }
            if name.is_null() { None } else { CStr::from_ptr(name).to_str().ok() }
        }
    }
}
