//! `/etc/resolv.conf`, read as Go's resolver reads it.

use std::net::{Ipv6Addr, SocketAddr, ToSocketAddrs as _};
use std::str::SplitWhitespace;
use std::time::Duration;

const DNS_PORT: u16 = 53;

/// The name servers and the search rules.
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

pub(crate) fn read_or_empty(path: &str) -> String {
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
