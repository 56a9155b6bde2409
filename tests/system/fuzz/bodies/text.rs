//! Go's syntax of numbers, durations and quoted strings, and the text encodings of files.

use base::text::{format_duration, parse_bool, parse_duration, parse_int, quote, unquote};

pub(super) fn words() -> Vec<Vec<u8>> {
    [
        "1h2m3.004s",
        "-0x_ff",
        "1.5\u{b5}s",
        "\"a\\x41\\u00e9\\101\\n\" x",
        "`raw\r`",
        "\u{feff}9223372036854775807",
        "true",
    ]
    .map(|text| text.as_bytes().to_vec())
    .into()
}

/// A parsed value survives formatting and parsing again.
pub(super) fn numbers(bytes: &[u8]) {
    if let Ok(nanos) = parse_duration(bytes) {
        assert_eq!(parse_duration(format_duration(nanos).as_bytes()), Ok(nanos));
    }
    for base in [0, 8, 10, 16] {
        if let Ok(number) = parse_int(bytes, base) {
            assert_eq!(parse_int(number.to_string().as_bytes(), 10), Ok(number));
        }
    }
    let _ = (parse_bool(bytes), unquote(bytes));
    let quoted = quote(bytes);
    assert_eq!(unquote(quoted.as_bytes()), Some((bytes.to_vec(), &b""[..])));
    if let Ok(decoded) = server_base::encoding::decode(bytes) {
        assert!(decoded.len() <= 2 * bytes.len());
    }
}
