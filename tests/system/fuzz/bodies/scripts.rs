//! The input of `gravenctl txn` and `gravenctl watch -i`.

pub(super) fn scripts() -> Vec<Vec<u8>> {
    [
        "mod(\"k\") > \"0\"\nval(\"k\") = \"a\nb\"\n\nput k \"again\"\nget a b\n\ndel 'k'\n",
        "\u{feff}lease(\"k\") != \"7f\"\r\nver(`k`) < \"1\"\r\n\r\nput \"k\\x00\" 'v w'\r\n\r\n\r\n",
        "watch foo bar\nwatch \"a b\" -- echo x\nprogress\n",
    ]
    .map(|text| text.as_bytes().to_vec())
    .into()
}

pub(super) fn lines(bytes: &[u8]) {
    tools::parsers::script(bytes);
}
