//! What the gRPC code of a rejected request means, for the rules and for the record.

/// `doctor` calls these itself, perhaps without the permission.
pub(crate) const OWN_METHODS: [&str; 6] = ["Status", "MemberList", "HashKV", "Diagnose", "Examine", "Read"];

pub(crate) fn remedy_for_rejection(method: &str, code: &str) -> Option<&'static str> {
    Some(match code {
        "PermissionDenied" => {
            "A client lacks a permission. Compare the keys that it uses with `gravenctl role get ROLE`."
        }
        "Unauthenticated" => {
            "Tokens have expired or are invalid. Check that clients log in again, and that all members \
                              have the same keys in --auth-token."
        }
        "InvalidArgument" if method == "Authenticate" => "A client has a wrong user name or password.",
        "InvalidArgument" => {
            "A client's requests exceed --max-request-bytes or --max-txn-ops, are malformed, or lack credentials \
             where authentication is on. Its log has the error."
        }
        "ResourceExhausted" => {
            "A client exceeds --max-request-bytes, the quota or another limit. Its log has the error, and \
             `gravenctl limit list` shows what each limit has rejected."
        }
        "OutOfRange" => "A client asks for a revision that is compacted, or that does not exist yet.",
        "NotFound" => "A client uses a lease that has expired or was revoked.",
        _ => return None,
    })
}
