//! For tests: the harness that starts a member, and a raw HTTP client.
