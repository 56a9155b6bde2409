//! Resolves host names with the C library, and also finds two kinds of names that only Go's resolver does.
//!
//! glibc does not match a name with a trailing dot in `/etc/hosts`, and it abandons the search list when a name server
//! refuses the query for one of its domains.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::str::SplitWhitespace;
use std::sync::{LazyLock, Mutex};
use std::time::{Duration, Instant};

use base::threads::{Kind, Pool, lock};
use tokio::sync::watch;

type Addresses = io::Result<Vec<SocketAddr>>;

/// The texts of glibc and musl for `EAI_NONAME` and `EAI_NODATA`. Rust's error has only the text.
const UNKNOWN_HOST: [&str; 4] = [
    "Name or service not known",
    "No address associated with hostname",
    "Name does not resolve",
    "Name has no usable address",
];

/// Whether this error of a lookup says that the name has no address. Any other error says nothing about the name.
pub fn is_unknown_host(error: &io::Error) -> bool {
    let message = error.to_string();
    UNKNOWN_HOST.iter().any(|text| message.ends_with(text))
}

/// The process's pool for name lookups. A name server that does not respond must delay no other work.
pub fn lookups() -> &'static Pool {
    static POOL: LazyLock<Pool> = LazyLock::new(|| Pool::new(Kind::Io, 32));
    &POOL
}

/// Like [`resolve`], on a thread that may block.
///
/// # Errors
/// As for [`resolve`].
pub async fn lookup_host(authority: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = authority.parse() {
        return Ok(vec![address]);
    }
    let mut lookup = join_lookup(authority, resolve);
    match lookup.wait_for(Option::is_some).await.as_deref() {
        Ok(Some(Ok(addresses))) => Ok(addresses.clone()),
        Ok(Some(Err(error))) => Err(io::Error::new(error.kind(), error.to_string())),
        _ => Err(io::Error::other("the lookup has panicked")),
    }
}

/// Callers share the lookup of a name, and it goes on without them. So the retries for a slow name take one thread, and
/// the other names keep their places in the queue.
fn join_lookup(
    authority: &str,
    resolve: impl FnOnce(&str) -> Addresses + Send + 'static,
) -> watch::Receiver<Option<Addresses>> {
    static PENDING: Mutex<BTreeMap<String, watch::Receiver<Option<Addresses>>>> = Mutex::new(BTreeMap::new());
    let pending = || lock(&PENDING);
    let (authority, (sender, own)) = (authority.to_owned(), watch::channel(None));
    let lookup = pending().entry(authority.clone()).or_insert_with(|| own.clone()).clone();
    if lookup.same_channel(&own) {
        lookups().run(move || {
            let addresses = resolve(&authority);
            pending().remove(&authority);
            sender.send_replace(Some(addresses));
        });
    }
    lookup
}

/// Returns the addresses of `host:port`.
///
/// # Errors
/// The C library's error for this name. If the name is unknown only in some search domains, the error of another one.
pub fn resolve(authority: &str) -> io::Result<Vec<SocketAddr>> {
    let by_libc = |authority: &str| Ok(authority.to_socket_addrs()?.collect());
    resolve_with(authority, || read_or_empty("/etc/hosts"), ResolvConf::from_system, by_libc)
}

fn resolve_with(
    authority: &str,
    hosts: impl FnOnce() -> String,
    config: impl FnOnce() -> ResolvConf,
    by_libc: impl Fn(&str) -> io::Result<Vec<SocketAddr>>,
) -> io::Result<Vec<SocketAddr>> {
    let Some((host, Ok(port))) = authority.rsplit_once(':').map(|(host, port)| (host, port.parse::<u16>()))
    else {
        return by_libc(authority);
    };
    // As in Go, a single label with a dot is a top-level domain and not a host of that name.
    if let Some(name) = host.strip_suffix('.').filter(|name| name.contains('.')) {
        let listed: Vec<_> = hosts().lines().filter_map(|line| address_in_line(line, name)).collect();
        if !listed.is_empty() {
            return Ok(listed.into_iter().map(|ip| SocketAddr::new(ip, port)).collect());
        }
    }
    let started = Instant::now();
    by_libc(authority).or_else(|mut error| {
        let config = config();
        let names = config.candidates(host).into_iter().filter(|name| name != host && !host.is_empty());
        // A name server that does not respond would cost its timeouts again for each domain.
        for name in names.take_while(|_| started.elapsed() < config.timeout) {
            match by_libc(&format!("{name}.:{port}")) {
                Ok(addresses) => return Ok(addresses),
                Err(failure) if is_unknown_host(&error) => error = failure,
                Err(_) => {}
            }
        }
        Err(error)
    })
}

fn address_in_line(line: &str, name: &str) -> Option<IpAddr> {
    let mut fields = line.split('#').next()?.split_whitespace();
    let address = fields.next()?.parse().ok()?;
    fields.any(|listed| listed.trim_end_matches('.').eq_ignore_ascii_case(name)).then_some(address)
}

const DNS_PORT: u16 = 53;

/// The name servers and the search rules of `/etc/resolv.conf`, read as Go's resolver reads it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvConf {
    /// Never empty.
    pub servers: Vec<SocketAddr>,
    pub search: Vec<String>,
    /// A name with fewer dots is tried with the search domains first.
    pub ndots: usize,
    pub timeout: Duration,
    pub attempts: u32,
    pub tcp_only: bool,
}

impl ResolvConf {
    /// Without the file, the name server is localhost.
    pub fn from_system() -> ResolvConf {
        ResolvConf::parse(&read_or_empty("/etc/resolv.conf"), &read_or_empty("/proc/sys/kernel/hostname"))
    }

    /// Skips unknown or invalid lines. Without search domains, the domain of `host_name` is searched.
    pub fn parse(text: &str, host_name: &str) -> ResolvConf {
        let (file, _) = resolv_conf::Config::parse_with_errors(text.as_bytes());
        let mut search = domains(file.get_last_search_or_domain().map(String::as_str));
        if search.is_empty() {
            search = domains(host_name.trim().split_once('.').map(|(_, domain)| domain).into_iter());
        }
        // The library knows neither interfaces such as `br-lan` and `eth0.7`, nor the other names of `use-vc`.
        let mut servers: Vec<_> =
            lines(text, "nameserver").filter_map(|mut words| server(words.next()?)).collect();
        if servers.is_empty() {
            servers = ["127.0.0.1", "::1"].into_iter().filter_map(server).collect();
        }
        ResolvConf {
            servers,
            search,
            ndots: file.ndots.min(15) as usize,
            timeout: Duration::from_secs(file.timeout.clamp(1, 30).into()),
            attempts: file.attempts.clamp(1, 5),
            tcp_only: file.use_vc
                || lines(text, "options").flatten().any(|word| matches!(word, "usevc" | "tcp")),
        }
    }

    /// The names to query for `name`, in order. Search domains apply unless it ends with a dot.
    pub fn candidates(&self, name: &str) -> Vec<String> {
        let search = self.search.iter().filter(|_| !name.ends_with('.'));
        let mut names: Vec<_> = search.map(|domain| format!("{name}.{domain}")).collect();
        let at = if name.matches('.').count() >= self.ndots { 0 } else { names.len() };
        names.insert(at, name.to_owned());
        names
    }
}

fn read_or_empty(path: &str) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

fn domains<'a>(words: impl Iterator<Item = &'a str>) -> Vec<String> {
    words
        .map(|word| word.trim_end_matches('.'))
        .filter(|domain| !domain.is_empty())
        .map(str::to_owned)
        .collect()
}

/// The other words of each line that begins with `keyword`.
fn lines<'a>(text: &'a str, keyword: &'a str) -> impl Iterator<Item = SplitWhitespace<'a>> {
    text.lines()
        .map(str::split_whitespace)
        .filter_map(move |mut words| (words.next()? == keyword).then_some(words))
}

/// An IP address. A link-local one has an interface after `%`, which only the C library can look up.
fn server(word: &str) -> Option<SocketAddr> {
    match word.split_once('%') {
        Some((ip, _)) if ip.parse::<Ipv6Addr>().is_ok() => (word, DNS_PORT).to_socket_addrs().ok()?.next(),
        _ => Some(SocketAddr::new(word.parse().ok()?, DNS_PORT)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTS: &str = "10.0.0.1 a.test a # b.test\n::1 A.TEST.\n";

    /// The C library finds only the absolute name `m.good.test.`.
    fn addresses(authority: &str) -> Result<String, String> {
        let by_libc = |authority: &str| match authority {
            "m.good.test.:1" => Ok(vec!["10.0.0.2:1".parse().unwrap()]),
            _ => Err(io::Error::other(format!("no {authority}"))),
        };
        let config = || ResolvConf::parse("search refusing.test good.test\noptions timeout:30", "");
        let found = resolve_with(authority, || HOSTS.to_owned(), config, by_libc);
        found.map(|found| format!("{found:?}")).map_err(|error| error.to_string())
    }

    #[test]
    fn a_name_with_a_trailing_dot_is_found_in_the_hosts_file() {
        assert_eq!(addresses("a.test.:1").unwrap(), "[10.0.0.1:1, [::1]:1]");
        assert_eq!(addresses("b.test.:1").unwrap_err(), "no b.test.:1");
        assert_eq!(addresses("a.:1").unwrap_err(), "no a.:1");
    }

    #[tokio::test]
    async fn retries_share_a_slow_lookup_and_its_result_is_not_cached() {
        let (respond, response) = std::sync::mpsc::channel();
        drop(join_lookup("slow.test:1", move |_| response.recv().unwrap()));
        let lookup = || join_lookup("slow.test:1", |_| Err(io::ErrorKind::NotFound.into()));
        let mut retry = lookup();
        respond.send(Ok(Vec::new())).unwrap();
        assert!(matches!(*retry.wait_for(Option::is_some).await.unwrap(), Some(Ok(_))));
        assert!(matches!(*lookup().wait_for(Option::is_some).await.unwrap(), Some(Err(_))));
    }

    #[test]
    fn a_name_is_unknown_only_if_no_lookup_of_its_search_has_failed() {
        for failing in ["m:1", "m.first.test.:1", "m.last.test.:1", "none"] {
            let by_libc = |authority: &str| match authority == failing {
                true => Err(io::Error::other("Temporary failure in name resolution")),
                false => Err(io::Error::other(UNKNOWN_HOST[0])),
            };
            let config = || ResolvConf::parse("search first.test last.test\noptions timeout:30", "");
            let error = resolve_with("m:1", String::new, config, by_libc).unwrap_err();
            assert_eq!(is_unknown_host(&error), failing == "none", "{failing}");
        }
    }

    #[test]
    fn the_search_goes_on_after_a_domain_has_failed() {
        assert_eq!(addresses("m:1").unwrap(), "[10.0.0.2:1]");
        assert_eq!(addresses("m.:1").unwrap_err(), "no m.:1");
        assert_eq!(addresses("n:1").unwrap_err(), "no n:1");
    }

    #[test]
    fn parses_servers_domains_and_options() {
        let text = "# comment\nnameserver 10.0.0.2\nnameserver nowhere\nnameserver ::1\ndomain old.example\n\
                    search a.example. . b.example\noptions ndots:5 timeout:1 attempts:99 edns0 use-vc\nlookup file\n";
        let config = ResolvConf::parse(text, "host.c.example");
        assert_eq!(config.servers, ["10.0.0.2:53".parse().unwrap(), "[::1]:53".parse().unwrap()]);
        assert_eq!(config.search, ["a.example", "b.example"]);
        assert_eq!((config.timeout, config.attempts), (Duration::from_secs(1), 5));
        assert_eq!((config.ndots, config.tcp_only), (5, true));
        let none = ResolvConf::parse("", "host.c.example\n");
        assert_eq!(none.servers, ["127.0.0.1:53".parse().unwrap(), "[::1]:53".parse().unwrap()]);
        assert_eq!(none.search, ["c.example"]);
        assert_eq!(ResolvConf::parse("nameserver fe80::1%missing0", "").servers, none.servers);
        for (text, tcp_only) in [("options usevc", true), ("options edns0 tcp", true), ("search tcp", false)]
        {
            assert_eq!(ResolvConf::parse(text, "").tcp_only, tcp_only, "{text}");
        }
    }

    #[test]
    fn ndots_decides_whether_the_search_list_comes_first() {
        let config = ResolvConf::parse("search x y\noptions ndots:2", "");
        assert_eq!(config.candidates("a.b"), ["a.b.x", "a.b.y", "a.b"]);
        assert_eq!(config.candidates("a.b.c"), ["a.b.c", "a.b.c.x", "a.b.c.y"]);
        assert_eq!(config.candidates("a."), ["a."]);
    }
}
