//! The resolver configuration and DNS responses. No query is sent.

pub(super) use net::discovery::testing::read;

pub(super) fn examples() -> Vec<Vec<u8>> {
    vec![
        b"nameserver ::1\r\nsearch a.example b.example\noptions ndots:5 timeout:1 attempts:4294967295\n".to_vec(),
        // A question, and one SRV record whose owner and target are compression pointers into it.
        b"\0\x01\x81\x80\0\x01\0\x01\0\0\0\0\x02_e\x01a\0\0\x21\0\x01\xc0\x0c\0\x21\0\x01\0\0\0\x3c\0\x0a\0\x01\0\x02\x09\x4c\x01m\xc0\x0f".to_vec(),
    ]
}
