//! The CPU architectures that a member runs on by default: those that etcd supports, except s390x, for which the
//! crate `io-uring` does not build.

/// Returns Go's name of this architecture if it is unsupported and `ETCD_UNSUPPORTED_ARCH` does not allow it.
pub fn unsupported_arch(allowed: Option<&str>) -> Option<&'static str> {
    check_supported(arch_name(), allowed)
}

/// Go's name of this architecture.
pub(crate) fn arch_name() -> &'static str {
    go_name(std::env::consts::ARCH, cfg!(target_endian = "little"))
}

fn check_supported<'a>(name: &'a str, allowed: Option<&str>) -> Option<&'a str> {
    let is_supported = matches!(name, "amd64" | "arm64" | "ppc64le");
    (!is_supported && allowed != Some(name)).then_some(name)
}

fn go_name(rust_name: &'static str, little_endian: bool) -> &'static str {
    match (rust_name, little_endian) {
        ("x86_64", _) => "amd64",
        ("x86", _) => "386",
        ("aarch64", _) => "arm64",
        ("powerpc64", true) => "ppc64le",
        ("powerpc64", false) => "ppc64",
        ("loongarch64", _) => "loong64",
        (same, _) => same,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_architectures_must_be_allowed_by_name() {
        let cases = [
            ("x86_64", None, None),
            ("powerpc64", None, None),
            ("x86_64", Some("arm"), None),
            ("s390x", None, Some("s390x")),
            ("riscv64", None, Some("riscv64")),
            ("riscv64", Some("riscv64"), None),
            ("x86", Some("x86"), Some("386")),
            ("x86", Some("386"), None),
        ];
        for (name, allowed, rejected) in cases {
            assert_eq!(check_supported(go_name(name, true), allowed), rejected, "{name} with {allowed:?}");
        }
    }
}
