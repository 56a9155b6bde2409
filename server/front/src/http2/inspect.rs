//! Counts frames that h2 does not report: received PING and other control frames, and sent stream resets.

/// The length of the client preface.
const PREFACE: usize = 24;
const HEADER: usize = 9;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 1;

/// Finds frame headers in a byte stream with arbitrary chunk boundaries.
#[derive(Debug, Default)]
struct FrameScanner {
    header: [u8; HEADER],
    header_bytes: usize,
    payload: usize,
}

impl FrameScanner {
    /// Calls `on_frame` with the type, flags and length of each frame.
    fn scan(&mut self, mut bytes: &[u8], mut on_frame: impl FnMut(u8, u8, usize)) {
        while !bytes.is_empty() {
            if self.payload > 0 {
                let skip = bytes.len().min(self.payload);
                self.payload -= skip;
                bytes = &bytes[skip..];
                continue;
            }
            let take = bytes.len().min(HEADER - self.header_bytes);
            self.header[self.header_bytes..self.header_bytes + take].copy_from_slice(&bytes[..take]);
            self.header_bytes += take;
            bytes = &bytes[take..];
            if self.header_bytes == HEADER {
                self.header_bytes = 0;
                let [a, b, c, kind, flags, ..] = self.header;
                self.payload = u32::from_be_bytes([0, a, b, c]) as usize;
                on_frame(kind, flags, self.payload);
            }
        }
    }
}

/// Counts the RST_STREAM frames that h2 writes.
#[derive(Debug, Default)]
pub(crate) struct Resets {
    frames: FrameScanner,
    count: u32,
}

impl Resets {
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        let count = &mut self.count;
        self.frames.scan(bytes, |kind, _, _| *count += u32::from(kind == RESET));
    }

    pub(crate) fn take(&mut self) -> u32 {
        std::mem::take(&mut self.count)
    }
}

/// Counts received bytes and control frames.
#[derive(Debug, Default)]
pub(crate) struct Inspector {
    received: usize,
    pings: u32,
    /// Control frames since the last request or data.
    idle_frames: u32,
    preface: usize,
    frames: FrameScanner,
}

impl Inspector {
    pub(crate) fn push(&mut self, mut bytes: &[u8]) {
        self.received += bytes.len();
        if self.preface < PREFACE {
            let skip = bytes.len().min(PREFACE - self.preface);
            self.preface += skip;
            bytes = &bytes[skip..];
        }
        let (pings, idle_frames) = (&mut self.pings, &mut self.idle_frames);
        self.frames.scan(bytes, |kind, flags, length| match kind {
            HEADERS | WINDOW_UPDATE => *idle_frames = 0,
            DATA if length > 0 => *idle_frames = 0,
            // A client may cancel thousands of streams at once, and h2 limits resets itself.
            RESET => {}
            PING if flags & ACK == 0 => {
                *pings += 1;
                *idle_frames += 1;
            }
            _ => *idle_frames += 1,
        });
    }

    /// Bytes received since the last call.
    pub(crate) fn take_received(&mut self) -> usize {
        std::mem::take(&mut self.received)
    }

    /// PINGs since the last call, without acknowledgments.
    pub(crate) fn take_pings(&mut self) -> u32 {
        std::mem::take(&mut self.pings)
    }

    /// Consecutive frames that carry no request: SETTINGS, PING, PRIORITY and empty DATA.
    pub(crate) fn idle_frames(&self) -> u32 {
        self.idle_frames
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_frames_at_any_chunk_size() {
        let frame = |kind: u8, flags: u8, length: u8| {
            [&[0, 0, length, kind, flags, 0, 0, 0, 0][..], &vec![0xff; usize::from(length)]].concat()
        };
        let mut wire = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        for (kind, flags, length) in
            [(4, 0, 6), (1, 4, 30), (6, 0, 8), (6, 1, 8), (4, 1, 0), (6, 0, 8), (0, 0, 0)]
        {
            wire.extend(frame(kind, flags, length));
        }
        for size in 1..wire.len() {
            let mut resets = Resets::default();
            let responses = [frame(1, 4, 30), frame(3, 0, 4), frame(0, 1, 3), frame(3, 0, 4)].concat();
            responses.chunks(size).for_each(|chunk| resets.push(chunk));
            assert_eq!((resets.take(), resets.take()), (2, 0), "chunks of {size} bytes");
            let mut inspector = Inspector::default();
            wire.chunks(size).for_each(|chunk| inspector.push(chunk));
            assert_eq!(inspector.take_pings(), 2, "chunks of {size} bytes");
            assert_eq!(inspector.idle_frames(), 5, "chunks of {size} bytes");
            assert_eq!(inspector.take_received(), wire.len());
            inspector.push(&frame(0, 1, 5));
            assert_eq!(inspector.idle_frames(), 0);
        }
    }
}
