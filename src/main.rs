//! The entry point of the `postroad` binary. It prepares the process and calls [`postroad::cli::main`], which parses
//! the command line, runs the command and prints its result. `src/lib.rs` has an overview of the code.

/// Every read needs a large buffer. The system allocator returns each buffer's pages to the kernel and requests them
/// again, which accounts for more than a tenth of the cost of a transfer. mimalloc avoids that.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Restricts name lookups to `files` and `dns`, which are built into glibc since 2.34.
///
/// A static glibc would otherwise load the modules listed in `/etc/nsswitch.conf`. Those modules are built for the
/// host's glibc and may crash with ours.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
#[allow(unsafe_code, reason = "no crate has this function of <nss.h>")]
fn use_built_in_name_services() {
    use std::ffi::{c_char, c_int};

    // SAFETY: this is the declaration of <nss.h>: two pointers to C strings, and an int as the result. The function
    // is part of the static glibc that this build contains.
    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
    }

    let lookups = [
        (c"hosts", c"files dns"),
        (c"services", c"files"),
        (c"passwd", c"files"),
        (c"group", c"files"),
        (c"initgroups", c"files"),
    ];
    for (database, services) in lookups {
        // SAFETY: both strings end in a null byte and live for ever, and glibc only reads them.
        // It changes its table without a lock, but no other thread exists yet.
        let result = unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
        assert_eq!(result, 0, "configuring {database:?} fails only if glibc is out of memory");
    }
}

fn main() -> std::process::ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    use_built_in_name_services();
    // Disable transparent huge pages, because they delay packets. The first access to one zeroes 2 MiB, and the kernel
    // may have to free memory first. Several in a row can take 150 ms or more. Emulators such as QEMU reject the call,
    // which is harmless.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    // This binary also runs as a replica's keeper and as its first process. Both bypass the command line parser.
    if let Some(exit) = postroad_services::workload::run_beside_replica(std::env::args_os()) {
        return exit;
    }
    postroad::cli::main()
}
