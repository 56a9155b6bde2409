//! Makes a static program resolve host names as Go's resolver does.
//!
//! A static glibc contains the name services `files` and `dns`. For any other service in `/etc/nsswitch.conf`, such as
//! `myhostname` or `sss`, it loads a module of the host, which belongs to another glibc and may crash the program. So
//! each program restricts glibc to the two services. A dynamically linked program is not affected.

/// Must be the first call of `main`, because it is safe only while the process has one thread.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code, reason = "calls of glibc that are not thread-safe")]
pub fn use_built_in_services() {
    unsafe extern "C" {
        /// Declared in `<nss.h>`. Overrides one line of `/etc/nsswitch.conf`.
        fn __nss_configure_lookup(
            database: *const libc::c_char,
            services: *const libc::c_char,
        ) -> libc::c_int;
    }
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

/// Other C libraries load no modules.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub fn use_built_in_services() {}

/// The built-in services for host names, in the order of `/etc/nsswitch.conf`.
/// As in Go, actions such as `[NOTFOUND=return]` are
/// ignored, and other services stand for `dns` unless the line names `dns` too.
#[cfg(any(test, all(target_os = "linux", target_env = "gnu")))]
fn host_services(nsswitch: &str) -> &'static std::ffi::CStr {
    let lines = nsswitch.lines().filter_map(|line| line.split('#').next()?.split_once(':'));
    let services: Vec<&str> = lines
        .filter(|(database, _)| database.trim() == "hosts")
        .flat_map(|(_, services)| services.split(']'))
        .flat_map(|part| part.split('[').take(1).flat_map(str::split_whitespace))
        .collect();
    let position = |name| services.iter().position(|service| *service == name);
    let dns = position("dns").or_else(|| services.iter().position(|service| *service != "files"));
    match (position("files"), dns) {
        (Some(files), Some(dns)) if dns < files => c"dns files",
        (Some(_), None) => c"files",
        (None, Some(_)) => c"dns",
        _ => c"files dns",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_built_in_services_remain() {
        for (nsswitch, expected) in [
            ("", c"files dns"),
            ("passwd: sss\nhosts:\n\0[[:", c"files dns"),
            ("hosts: files mdns4_minimal [NOTFOUND=return] dns myhostname", c"files dns"),
            ("hosts: mymachines resolve [!UNAVAIL=return] files myhostname dns", c"files dns"),
            ("hosts: files resolve", c"files dns"),
            ("hosts: resolve files", c"dns files"),
            (" hosts :\tdns[ NOTFOUND = return ]files", c"dns files"),
            ("# hosts: dns\nhosts: files [NOTFOUND=return] # dns", c"files"),
            ("hosts: sss", c"dns"),
        ] {
            assert_eq!(host_services(nsswitch), expected, "{nsswitch:?}");
        }
    }
}
