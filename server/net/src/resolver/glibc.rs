//! Configures glibc's name services before `main`, because that is safe only while the process has one thread.

#![expect(unsafe_code, reason = "calls of glibc that are not thread-safe")]

use std::ffi::{c_char, c_int};

use crate::resolver::nsswitch::host_services;

unsafe extern "C" {
    /// Declared in `<nss.h>`. Overrides one line of `/etc/nsswitch.conf`.
    fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
}

#[used]
#[unsafe(link_section = ".init_array")]
static BEFORE_MAIN: extern "C" fn() = use_built_in_services;

extern "C" fn use_built_in_services() {
    // SAFETY: `getauxval` only reads. `AT_BASE` is the address of the dynamic linker, which a static program lacks.
    if unsafe { libc::getauxval(libc::AT_BASE) } != 0 {
        return;
    }
    let nsswitch = std::fs::read("/etc/nsswitch.conf").unwrap_or_default();
    let hosts = host_services(&String::from_utf8_lossy(&nsswitch));
    for (database, services) in [(c"hosts", hosts), (c"passwd", c"files"), (c"group", c"files")] {
        // SAFETY: both strings end with NUL, and no other thread exists yet.
        unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
    }
    // Without this, glibc returns only the first address of a name in `/etc/hosts`, unless `/etc/host.conf` asks for all.
    // SAFETY: as above.
    unsafe { libc::setenv(c"RESOLV_MULTI".as_ptr(), c"on".as_ptr(), 0) };
}
