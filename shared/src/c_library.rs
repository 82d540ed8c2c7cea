//! This machine's C library, on which the programs of a virtualenv depend.

#![allow(unsafe_code)]

use std::ffi::CStr;
use std::ptr;

/// The version of this machine's GNU C library; `None` if this program uses another library.
pub fn libc_version() -> Option<(u32, u32)> {
    // SAFETY: the name is a C string. Wherever the function exists, it has this type and returns a
    // static string.
    let text = unsafe {
        let symbol =
            ptr::NonNull::new(libc::dlsym(libc::RTLD_DEFAULT, c"gnu_get_libc_version".as_ptr()))?;
        CStr::from_ptr(std::mem::transmute::<
            *mut libc::c_void,
            extern "C" fn() -> *const libc::c_char,
        >(symbol.as_ptr())())
    };

    let mut numbers = text.to_str().ok()?.split('.').map(|number| number.parse().ok());
    numbers.next()?.zip(numbers.next()?)
}
