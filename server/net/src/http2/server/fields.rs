//! The decoded headers of a request, and their validation (RFC 9113, section 8).

const METHOD: u8 = 1;
const SCHEME: u8 = 2;
const PATH: u8 = 4;
const AUTHORITY: u8 = 8;

/// The headers of one request. Reuse it, also among connections, to avoid allocations.
#[derive(Debug, Default)]
pub struct Fields {
    text: Vec<u8>,
    /// The lengths of each name and value in `text`.
    lengths: Vec<(usize, usize)>,
    summary: Summary,
}

#[derive(Debug, Default)]
struct Summary {
    pseudo_headers: u8,
    has_regular_field: bool,
    is_connect: bool,
    is_malformed: bool,
    /// A field that RFC 9113 forbids, and that can be ignored.
    has_forbidden_field: bool,
    content_length: Option<u64>,
}

impl Fields {
    /// Names and values in the order received, starting with the pseudo-headers.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> + Clone {
        let mut rest = &self.text[..];
        self.lengths.iter().map(move |(name, value)| {
            let field;
            (field, rest) = rest.split_at(name + value);
            field.split_at(*name)
        })
    }

    /// The value of the first field with that name.
    pub fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.iter().find(|(known, _)| *known == name).map(|(_, value)| value)
    }

    pub(super) fn clear(&mut self) {
        self.text.clear();
        self.lengths.clear();
        self.summary = Summary::default();
    }

    #[inline]
    pub(super) fn push(&mut self, name: &[u8], value: &[u8]) {
        self.summary.is_malformed |= !(self.summary.accepts(name, value) && is_valid_value(value));
        self.text.extend_from_slice(name);
        self.text.extend_from_slice(value);
        self.lengths.push((name.len(), value.len()));
    }

    pub(super) fn content_length(&self) -> Option<u64> {
        self.summary.content_length
    }

    pub(super) fn is_valid_request(&self) -> bool {
        let has_scheme = self.summary.is_connect || self.summary.pseudo_headers & SCHEME != 0;
        self.is_usable_request() && has_scheme && !self.summary.has_forbidden_field
    }

    /// Whether the request is valid apart from its scheme and the fields that can be ignored.
    pub(super) fn is_usable_request(&self) -> bool {
        let Summary { pseudo_headers, is_connect, is_malformed, .. } = self.summary;
        let is_complete = match is_connect {
            true => pseudo_headers == METHOD | AUTHORITY,
            false => pseudo_headers & !(AUTHORITY | SCHEME) == METHOD | PATH,
        };
        is_complete && !is_malformed
    }

    pub(super) fn is_valid_trailers(&self) -> bool {
        self.summary.pseudo_headers == 0 && !self.summary.is_malformed && !self.summary.has_forbidden_field
    }
}

impl Summary {
    #[inline]
    fn accepts(&mut self, name: &[u8], value: &[u8]) -> bool {
        if name.first() == Some(&b':') {
            return self.accepts_pseudo_header(name, value);
        }
        self.has_regular_field = true;
        let is_allowed = match name {
            b"content-type" | b"user-agent" | b"grpc-timeout" => return true,
            b"" | b"connection" => return false,
            b"te" => value == b"trailers",
            b"keep-alive" | b"proxy-connection" | b"transfer-encoding" | b"upgrade" => false,
            b"content-length" => parse_length(value).is_some_and(|length| {
                self.content_length.replace(length).is_none_or(|first| first == length)
            }),
            _ => return name.iter().all(|byte| IS_NAME_BYTE[usize::from(*byte)]),
        };
        self.has_forbidden_field |= !is_allowed;
        true
    }

    #[inline]
    fn accepts_pseudo_header(&mut self, name: &[u8], value: &[u8]) -> bool {
        let (bit, is_valid) = match name {
            b":method" => {
                self.is_connect = value == b"CONNECT";
                let is_token = |byte: &u8| IS_NAME_BYTE[usize::from(byte.to_ascii_lowercase())];
                (METHOD, !value.is_empty() && value.iter().all(is_token))
            }
            b":scheme" => (SCHEME, true),
            b":path" => (PATH, value.first() == Some(&b'/') || value == b"*"),
            b":authority" => (AUTHORITY, true),
            _ => return false,
        };
        let is_first = self.pseudo_headers & bit == 0;
        self.pseudo_headers |= bit;
        is_valid && is_first && !self.has_regular_field
    }
}

/// The characters of a token, without uppercase letters.
const IS_NAME_BYTE: [bool; 256] = {
    let allowed = b"abcdefghijklmnopqrstuvwxyz0123456789!#$%&'*+-.^_`|~";
    let (mut table, mut index) = ([false; 256], 0);
    while index < allowed.len() {
        table[allowed[index] as usize] = true;
        index += 1;
    }
    table
};

/// Rejects control characters other than tab. It has no early exit, so that the compiler can vectorize it.
#[inline]
fn is_valid_value(value: &[u8]) -> bool {
    !value.iter().fold(false, |found, &byte| found | ((byte < b' ') & (byte != b'\t')) | (byte == 0x7f))
}

fn parse_length(digits: &[u8]) -> Option<u64> {
    std::str::from_utf8(digits).ok().filter(|text| !text.starts_with('+'))?.parse().ok()
}
