//! The allocator for all fuzz targets. Without a sanitizer, libFuzzer only sees memory that is touched, so it would
//! miss a decoder that reserves whatever length a peer claims.

use std::alloc::{GlobalAlloc, Layout, System};

/// Several times the size of the largest message.
const ALLOCATION_BYTES_MAX: usize = 128 << 20;

struct Bounded;

#[global_allocator]
static ALLOCATOR: Bounded = Bounded;

// SAFETY: each method passes its arguments to `System` unchanged, or returns null, which the trait allows for any
// request. Rust then aborts, and libFuzzer keeps the input.
unsafe impl GlobalAlloc for Bounded {
    // SAFETY: the trait requires the caller to pass a layout with a non-zero size, and this method has no other
    // requirement for it.
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller guarantees a layout with a non-zero size, which is exactly what `System` requires of the
        // layout that it is given.
        if layout.size() > ALLOCATION_BYTES_MAX { std::ptr::null_mut() } else { unsafe { System.alloc(layout) } }
    }

    // SAFETY: the trait requires the caller to guarantee that `alloc` returned this memory for this layout, and that it
    // is not used again.
    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: all memory that `alloc` returns is from `System`,
        // and was requested with the same layout.
        unsafe { System.dealloc(memory, layout) }
    }
}
