//! Reads `/etc/nsswitch.conf` by the rules of Go's resolver.

use std::ffi::CStr;

/// The built-in services for host names, in the file's order. As in Go, actions such as `[NOTFOUND=return]` are
/// ignored, and other services stand for `dns` unless the line names `dns` too.
pub(crate) fn host_services(nsswitch: &str) -> &'static CStr {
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
