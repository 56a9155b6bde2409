//! Generates the frames of a client. A third of the byte streams are valid, and the others have a few faults.

use net::http2::frame::{self, DEFAULT_FRAME_BYTES, HEADER_BYTES, Header, code, flag, kind, setting};
use rand::{Rng, RngExt};
use rand_chacha::ChaCha8Rng;

use crate::random_encoder::RandomEncoder;
use crate::wire::{Field, depends_on, fields, raw, reset, settings, window_update};

const PATHS: [&str; 12] = [
    "/",
    "/",
    "/etcdserverpb.KV/Put",
    "/a?b=c",
    "/",
    "/",
    "/page",
    "/page",
    "/large",
    "/early",
    "/cancel",
    "/hold",
];
const FIELDS: &str =
    "content-type=application/grpc|te=trailers|grpc-timeout=5S|token=abc.7|a=|a=b|cookie=c|x-y_z=\t~";
const BAD_FIELDS: &str = "Upper=a|=a|a b=c|a=\0|a=b\r\nc|:unknown=a|:status=200|:protocol=a|:method=GET|:path=/|\
    connection=close|transfer-encoding=chunked|te=gzip|content-length=1|content-length=x";
const ODD_VALUES: &str = ":authority=#initially=[a;b]|:authority=a:1,b:2|:authority=|:path=|:path=a|:path=*|:path=/a b|\
    :method=CONNECT|:method=HEAD|:method=|:scheme=unix|:scheme=";

/// The frames that follow the preface.
pub(super) fn frames(random: &mut ChaCha8Rng) -> Vec<Vec<u8>> {
    let faults_per_100 = [0, 3, 10][random.random_range(0..3)];
    let mut client = Client {
        random,
        faults_per_100,
        frames: Vec::new(),
        encoder: RandomEncoder::default(),
        next_stream: 1,
        open: Vec::new(),
        request: Vec::new(),
        indexed_block: None,
    };
    client.settings();
    client.frames.push(raw(kind::SETTINGS, flag::ACK, 0, &[]));
    for _ in 0..client.random.random_range(1..25) {
        client.step();
    }
    client.frames
}

struct Client<'r> {
    random: &'r mut ChaCha8Rng,
    faults_per_100: u32,
    frames: Vec<Vec<u8>>,
    encoder: RandomEncoder,
    next_stream: u32,
    /// The streams with incomplete requests, and the rest of their `content-length`.
    open: Vec<(u32, Option<usize>)>,
    /// The fields of the last request.
    request: Vec<Field>,
    /// The last block that has only indexes. Their meaning changes with the dynamic table.
    indexed_block: Option<Vec<u8>>,
}

impl Client<'_> {
    fn one_in(&mut self, count: u32) -> bool {
        self.random.random_ratio(1, count)
    }

    fn is_faulty(&mut self) -> bool {
        self.random.random_ratio(self.faults_per_100, 100)
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.random.random_range(0..choices.len())].clone()
    }

    fn bytes(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.random.fill_bytes(&mut bytes);
        bytes
    }

    /// A stream that was opened, or 0.
    fn used_stream(&mut self) -> u32 {
        (self.next_stream - 1).saturating_sub(1 + 2 * self.random.random_range(0..4))
    }

    fn step(&mut self) {
        let (start, used) = (self.frames.len(), self.used_stream());
        match self.random.random_range(0..32) {
            0..12 if !self.open.is_empty() => self.body(),
            0..22 => self.request(),
            22..26 => {
                let increment = if self.is_faulty() {
                    self.pick(&[0, 0x7fff_ffff])
                } else {
                    self.pick(&[1, 100, 70_000])
                };
                let stream = self.pick(&[0, used, used]);
                self.frames.push(window_update(stream, increment));
            }
            26 | 27 => self.settings(),
            28 if used > 0 => {
                self.open.retain(|(stream, _)| *stream != used);
                self.frames.push(reset(used, code::CANCEL));
            }
            29 => {
                let (flags, payload) = (self.pick(&[0, 0, flag::ACK]), self.bytes(8));
                self.frames.push(raw(kind::PING, flags, 0, &payload));
            }
            30 => self.frames.push(raw(kind::PRIORITY, 0, used + 1, &depends_on(used))),
            _ => self.frames.push(raw(
                self.random.random_range(10..=255),
                self.random.random(),
                used,
                b"unknown",
            )),
        }
        if self.is_faulty() {
            self.corrupt(start);
        }
    }

    fn settings(&mut self) {
        let mut values = Vec::new();
        while self.one_in(2) {
            let (name, valid, invalid): (_, &[u32], _) = match self.random.random_range(0..7) {
                0 => (setting::HEADER_TABLE_SIZE, &[0, 50, 4096, 65_536], 0),
                1 => (setting::ENABLE_PUSH, &[0, 1], 2),
                2 => (setting::MAX_FRAME_SIZE, &[16_384, 1 << 20], self.pick(&[16_383, 1 << 24])),
                3 => (
                    self.pick(&[setting::MAX_CONCURRENT_STREAMS, setting::MAX_HEADER_LIST_SIZE, 77]),
                    &[1000],
                    0,
                ),
                _ => (
                    setting::INITIAL_WINDOW_SIZE,
                    &[0, 1, 50, 65_535, 1 << 20],
                    self.pick(&[0x7fff_ffff, 1 << 31]),
                ),
            };
            values.push((name, if self.is_faulty() { invalid } else { self.pick(valid) }));
        }
        self.frames.push(settings(&values));
    }

    fn request(&mut self) {
        let stream = self.next_stream;
        self.next_stream += 2;
        if let Some(block) = self.indexed_block.clone().filter(|_| self.faults_per_100 > 0 && self.one_in(3))
        {
            return self.frames.push(raw(
                kind::HEADERS,
                flag::END_HEADERS | flag::END_STREAM,
                stream,
                &block,
            ));
        }
        if self.request.is_empty() || self.one_in(3) {
            self.request = self.fields();
        }
        let mut request = self.request.clone();
        let length = self.one_in(6).then(|| self.random.random_range(0..30usize));
        request.extend(length.map(|length| Field::new(b"content-length", length.to_string().as_bytes())));
        if self.is_faulty() {
            self.spoil(&mut request);
        }
        let end_stream = length.is_none_or(|length| length == 0) && self.one_in(3);
        if !end_stream {
            self.open.push((stream, length));
        }
        self.block(stream, end_stream, &request);
    }

    fn fields(&mut self) -> Vec<Field> {
        let (method, path) = (self.pick(&["POST", "POST", "GET", "PUT"]), self.pick(&PATHS));
        let mut request =
            fields(&format!(":method={method}|:scheme=http|:path={path}|:authority=member:2379"));
        request.swap(0, self.random.random_range(0..4));
        while self.one_in(2) {
            request.push(self.pick(&fields(FIELDS)));
        }
        if self.one_in(4) {
            // Some are larger than the dynamic table, and a few exceed the header limit.
            let length = if self.one_in(20) { self.pick(&[2000, 4200, 9000]) } else { 12 };
            let value: Vec<_> = self
                .bytes(length)
                .iter()
                .map(|byte| if *byte == 0x7f { b'x' } else { *byte.max(&b'!') })
                .collect();
            request.push(Field::new(b"random", &value));
        }
        request
    }

    fn spoil(&mut self, request: &mut Vec<Field>) {
        let at = self.random.random_range(0..request.len());
        match self.random.random_range(0..5) {
            0 => drop(request.remove(at)),
            1 => request[at..].rotate_left(1),
            2 => {
                let odd = self.pick(&fields(ODD_VALUES));
                request
                    .iter_mut()
                    .filter(|field| field.name == odd.name)
                    .for_each(|field| *field = odd.clone());
            }
            _ => request.insert(at + 1, self.pick(&fields(BAD_FIELDS))),
        }
    }

    fn block(&mut self, stream: u32, end_stream: bool, fields: &[Field]) {
        let block = self.encoder.encode(fields, self.random);
        if block.len() > 3 && block.iter().all(|byte| *byte >= 0x80) {
            self.indexed_block = Some(block.clone());
        }
        let (mut kind, mut rest) = (kind::HEADERS, &block[..]);
        for parts in 1.. {
            let is_cut = parts < 3 && self.one_in(6);
            let length = if is_cut { self.random.random_range(0..=rest.len()) } else { rest.len() };
            let mut payload = rest.split_off(..length.min(DEFAULT_FRAME_BYTES - 300)).unwrap().to_vec();
            let is_last = rest.is_empty() && !is_cut;
            let mut flags = if is_last { flag::END_HEADERS } else { 0 };
            if kind == kind::HEADERS {
                if self.one_in(8) {
                    payload.splice(..0, depends_on(if self.is_faulty() { stream } else { stream - 1 }));
                    flags |= flag::PRIORITY;
                }
                flags |= self.pad(&mut payload) | u8::from(end_stream);
            }
            self.frames.push(raw(kind, flags, stream, &payload));
            if is_last {
                break;
            }
            kind = kind::CONTINUATION;
        }
    }

    /// Returns the flag if it has added padding.
    fn pad(&mut self, payload: &mut Vec<u8>) -> u8 {
        if !self.one_in(6) {
            return 0;
        }
        let padding = self.pick(&[0, 1, 7, 255]);
        payload.insert(0, padding);
        payload.resize(payload.len() + usize::from(padding), 0);
        flag::PADDED
    }

    fn body(&mut self) {
        let (stream, rest) = self.open.swap_remove(self.random.random_range(0..self.open.len()));
        let mut is_last = !self.one_in(3);
        let length = match rest.filter(|_| !self.is_faulty()) {
            Some(rest) if is_last => rest,
            Some(rest) => self.random.random_range(0..=rest),
            None if self.one_in(20) => self.pick(&[4095, 4096, 16_000]),
            None => self.pick(&[0, 1, 5, 60, 300]),
        };
        let has_trailers = is_last && self.one_in(6);
        let mut payload = self.bytes(length);
        let flags = self.pad(&mut payload) | u8::from(is_last && !has_trailers);
        self.frames.push(raw(kind::DATA, flags, stream, &payload));
        if has_trailers {
            let choices = if self.is_faulty() { BAD_FIELDS } else { FIELDS };
            let trailer = self.pick(&fields(choices));
            self.block(stream, true, &[trailer]);
        }
        is_last &= !self.is_faulty();
        if !is_last {
            self.open.push((stream, rest.map(|rest| rest.saturating_sub(length))));
        }
    }

    /// Changes one of the frames from `start` on. Its length still matches its header.
    fn corrupt(&mut self, start: usize) {
        let at = self.random.random_range(start..self.frames.len());
        let mut payload = self.frames.remove(at);
        let mut header = Header::decode(payload.first_chunk().unwrap());
        payload.drain(..HEADER_BYTES);
        let position = self.random.random_range(0..payload.len().max(1));
        match self.random.random_range(0..20) {
            0 => return,
            1..4 => header.kind = self.random.random_range(0..11),
            4..7 => header.flags ^= 1 << self.random.random_range(0..8),
            7..10 => header.stream = self.random.random_range(0..self.next_stream + 3),
            10 => header.stream |= !frame::MAX_STREAM_ID,
            11 | 12 => payload.truncate(position),
            13 => payload.push(self.random.random()),
            14 => payload.resize(DEFAULT_FRAME_BYTES + 1, 0),
            15 => self.frames.insert(at, raw(header.kind, header.flags, header.stream, &payload)),
            _ if payload.is_empty() => {}
            _ => payload[position] ^= 1 << self.random.random_range(0..8),
        }
        self.frames.insert(at, raw(header.kind, header.flags, header.stream, &payload));
    }
}
