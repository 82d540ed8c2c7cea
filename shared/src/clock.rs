//! The clocks of the machine, for coordinators and commands. Pure code gets the time as an
//! argument.

use lote_types::model::Timestamp;
use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// For tests: this many milliseconds are added to every reading of the wall clock, as if it were
/// set wrong.
const OFFSET_VARIABLE: &str = "LOTE_TEST_WALL_CLOCK_OFFSET_MS";

/// The wall clock, in milliseconds.
#[expect(clippy::disallowed_methods, reason = "this module is the door")]
pub fn wall() -> Timestamp {
    static OFFSET_MS: OnceLock<i64> = OnceLock::new();
    let offset_ms = *OFFSET_MS.get_or_init(|| {
        std::env::var(OFFSET_VARIABLE).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
    });

    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    let wall_ms =
        u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX).saturating_add_signed(offset_ms);
    Timestamp(wall_ms.min(Timestamp::MAX.0))
}

/// The wall clock that file timestamps come from, in ms since 1970. The tests' offset does not
/// apply.
#[expect(clippy::disallowed_methods, reason = "this module is the door")]
pub fn files_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

/// The monotonic time since the first call in this process.
#[expect(clippy::disallowed_methods, reason = "this module is the door")]
pub fn monotonic() -> Duration {
    static START: OnceLock<Instant> = OnceLock::new();
    START.get_or_init(Instant::now).elapsed()
}

/// [`monotonic`] in milliseconds.
pub fn monotonic_ms() -> u64 {
    u64::try_from(monotonic().as_millis()).unwrap_or(u64::MAX)
}

/// The time since the machine's boot. Unlike [`monotonic`], it includes the time of a suspend.
#[expect(unsafe_code, reason = "the standard library does not have this clock")]
pub fn since_boot() -> Duration {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `now` is a valid timespec for the call to fill in.
    let result = unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut now) };
    assert_eq!(result, 0, "CLOCK_BOOTTIME exists since Linux 2.6.39");
    Duration::from_secs(now.tv_sec.unsigned_abs())
        + Duration::from_nanos(now.tv_nsec.unsigned_abs())
}
