//! Which members get the requests of a load. Members are numbered from 1 on the command line and in results, and
//! indexed from 0 in the code.

use std::fmt;
use std::str::FromStr;

/// The value of `--clients-at`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ClientsAt {
    Leader,
    Followers,
    All,
    Members(Vec<usize>),
}

impl ClientsAt {
    pub(super) fn members(&self, leader: usize, count: usize) -> Vec<usize> {
        match self {
            ClientsAt::Leader => vec![leader],
            ClientsAt::Followers => all_except(leader, count),
            ClientsAt::All => (0..count).collect(),
            ClientsAt::Members(members) => members.clone(),
        }
    }
}

impl FromStr for ClientsAt {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<ClientsAt, &'static str> {
        match text {
            "leader" => Ok(ClientsAt::Leader),
            "followers" => Ok(ClientsAt::Followers),
            "all" => Ok(ClientsAt::All),
            _ => text
                .split(',')
                .map(|number| number.parse::<usize>().ok()?.checked_sub(1))
                .collect::<Option<_>>()
                .map(ClientsAt::Members)
                .ok_or("give leader, followers, all, or member numbers such as 1,2"),
        }
    }
}

impl fmt::Display for ClientsAt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientsAt::Leader => f.write_str("leader"),
            ClientsAt::Followers => f.write_str("followers"),
            ClientsAt::All => f.write_str("all"),
            ClientsAt::Members(members) => {
                let numbers: Vec<String> = members.iter().map(|member| (member + 1).to_string()).collect();
                f.write_str(&numbers.join(","))
            }
        }
    }
}

pub(super) fn all_except(member: usize, count: usize) -> Vec<usize> {
    (0..count).filter(|other| *other != member).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_members_by_role_or_number() {
        for (text, members) in
            [("leader", &[1][..]), ("followers", &[0, 2]), ("all", &[0, 1, 2]), ("3,1", &[2, 0])]
        {
            let clients_at: ClientsAt = text.parse().unwrap();
            assert_eq!(
                (clients_at.members(1, 3).as_slice(), clients_at.to_string().as_str()),
                (members, text)
            );
        }
        for text in ["", "0", "1,", "-1", "some"] {
            assert!(text.parse::<ClientsAt>().is_err(), "{text:?}");
        }
    }
}
