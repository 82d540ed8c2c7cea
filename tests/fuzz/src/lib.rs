//! Time and memory limits that all fuzz targets apply to each input.

use rustix::time::{ClockId, clock_gettime};
use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;
static HELD: AtomicUsize = AtomicUsize::new(0);
static MOST: AtomicUsize = AtomicUsize::new(0);

// SAFETY: every call is forwarded to the system allocator; this wrapper only counts bytes.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let held = HELD.fetch_add(layout.size(), Relaxed).wrapping_add(layout.size());
        MOST.fetch_max(held, Relaxed);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        HELD.fetch_sub(layout.size(), Relaxed);
        unsafe { System.dealloc(at, layout) }
    }
}

/// Runs `work`, and panics if it uses more time or memory than a parser should for an input of
/// `bytes` bytes.
pub fn bounded<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    let time = Duration::from_millis(30) + Duration::from_micros(5) * bytes as u32;
    within(time, (16 << 20) + 256 * bytes, work)
}

/// Runs `work`, and panics if its CPU time exceeds `time` or its peak memory exceeds `memory`
/// bytes.
pub fn within<T>(time: Duration, memory: usize, work: impl FnOnce() -> T) -> T {
    let began = processor();
    let held = HELD.load(Relaxed);
    MOST.store(held, Relaxed);
    let done = work();
    let took = processor().saturating_sub(began);
    let most = MOST.load(Relaxed).saturating_sub(held);
    assert!(took <= time, "it took {took:?}; {time:?} are allowed");
    assert!(most <= memory, "it took {most} bytes of memory; {memory} are allowed");
    done
}

/// Returns the CPU time of this thread, which excludes other load on the machine.
fn processor() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
