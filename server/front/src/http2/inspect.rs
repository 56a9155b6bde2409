//! Counts what h2 does not tell: PING and other control frames as they come in, and the streams that it resets.

/// What a client sends first; its length is all that matters here.
const PREFACE: usize = 24;
const HEADER: usize = 9;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 1;

/// Follows frame headers, however the bytes are cut.
#[derive(Debug, Default)]
struct Frames {
    header: [u8; HEADER],
    have: usize,
    payload: usize,
}

impl Frames {
    /// Hands out kind, flags and length of each frame that begins.
    fn follow(&mut self, mut bytes: &[u8], mut begins: impl FnMut(u8, u8, usize)) {
        while !bytes.is_empty() {
            if self.payload > 0 {
                let skip = bytes.len().min(self.payload);
                self.payload -= skip;
                bytes = &bytes[skip..];
                continue;
            }
            let take = bytes.len().min(HEADER - self.have);
            self.header[self.have..self.have + take].copy_from_slice(&bytes[..take]);
            self.have += take;
            bytes = &bytes[take..];
            if self.have == HEADER {
                self.have = 0;
                let [a, b, c, kind, flags, ..] = self.header;
                self.payload = u32::from_be_bytes([0, a, b, c]) as usize;
                begins(kind, flags, self.payload);
            }
        }
    }
}

/// Counts the streams that are reset in what h2 writes.
#[derive(Debug, Default)]
pub(crate) struct Resets {
    frames: Frames,
    count: u32,
}

impl Resets {
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        let count = &mut self.count;
        self.frames.follow(bytes, |kind, _, _| *count += u32::from(kind == RESET));
    }

    /// Those since the last call.
    pub(crate) fn take(&mut self) -> u32 {
        std::mem::take(&mut self.count)
    }
}

/// Looks at the received bytes.
#[derive(Debug, Default)]
pub(crate) struct Inspector {
    /// Bytes since the last look.
    received: usize,
    pings: u32,
    /// Control frames since the last request or data.
    idle_frames: u32,
    preface: usize,
    frames: Frames,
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
        self.frames.follow(bytes, |kind, flags, length| match kind {
            HEADERS | WINDOW_UPDATE => *idle_frames = 0,
            DATA if length > 0 => *idle_frames = 0,
            // A client may end thousands of streams at once; h2 bounds resets itself.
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

    /// PINGs (not acknowledgements) since the last call.
    pub(crate) fn take_pings(&mut self) -> u32 {
        std::mem::take(&mut self.pings)
    }

    /// Frames in a row that asked for nothing: settings, pings, priorities, empty data.
    pub(crate) fn idle_frames(&self) -> u32 {
        self.idle_frames
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_counted_however_the_bytes_are_cut() {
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
            let answers = [frame(1, 4, 30), frame(3, 0, 4), frame(0, 1, 3), frame(3, 0, 4)].concat();
            answers.chunks(size).for_each(|chunk| resets.push(chunk));
            assert_eq!((resets.take(), resets.take()), (2, 0), "cut every {size} bytes");
            let mut inspector = Inspector::default();
            wire.chunks(size).for_each(|chunk| inspector.push(chunk));
            assert_eq!(inspector.take_pings(), 2, "cut every {size} bytes");
            assert_eq!(inspector.idle_frames(), 5, "cut every {size} bytes");
            assert_eq!(inspector.take_received(), wire.len());
            inspector.push(&frame(0, 1, 5));
            assert_eq!(inspector.idle_frames(), 0);
        }
    }
}
