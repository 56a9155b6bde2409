//! Makes a static program resolve host names as Go's resolver does. A program needs only `use resolver as _;`.
//!
//! A static glibc contains the name services `files` and `dns`. For any other service in `/etc/nsswitch.conf`, such as
//! `myhostname` or `sss`, it loads a module of the host, which belongs to another glibc and may crash the program. So
//! before `main` runs, this crate restricts glibc to the two services. A dynamically linked program is not affected.

#![cfg(all(target_os = "linux", target_env = "gnu"))]

mod glibc;
mod nsswitch;
