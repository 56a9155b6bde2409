//! What the gRPC code of a rejected request means, for the rules and for the record.

/// `doctor` calls these itself, perhaps without the permission.
pub(crate) const OWN_METHODS: [&str; 7] =
    ["Status", "MemberList", "HashKV", "Diagnose", "Examine", "Explain", "Read"];

pub(crate) fn remedy_for_rejection(method: &str, code: &str) -> Option<&'static str> {
    Some(match code {
        "PermissionDenied" => "Compare the client's keys with `gravenctl role get ROLE`.",
        "Unauthenticated" => "Check that clients log in again, and that --auth-token has the same keys.",
        "InvalidArgument" if method == "Authenticate" => "Check the client's user name and password.",
        "InvalidArgument" => {
            "Read the client's error: it may exceed --max-request-bytes or --max-txn-ops, or lack credentials."
        }
        "ResourceExhausted" => {
            "Read the client's error: it may name the request's size, the quota, the disk, overload or a limit."
        }
        "OutOfRange" if method == "LeaseGrant" => "Find the client that asks for too long a TTL.",
        "OutOfRange" => "Look for early compactions or, if the revision is a future one, for a restore.",
        "NotFound" if !method.starts_with("Member") => "Find the client whose lease has ended.",
        _ => return None,
    })
}
