//! A receive window, which is given back in large steps.

#[derive(Default)]
pub(super) struct ReceiveWindow {
    /// Bytes that the client may still send.
    available: u32,
    /// Consumed bytes of which the client has not been told.
    released: u32,
}

impl ReceiveWindow {
    pub(super) fn new(size: u32) -> ReceiveWindow {
        ReceiveWindow { available: size, released: 0 }
    }

    #[inline]
    pub(super) fn allows(&self, bytes: u32) -> bool {
        bytes <= self.available
    }

    /// Returns false if the client has exceeded the window.
    #[inline]
    pub(super) fn take(&mut self, bytes: u32) -> bool {
        self.available.checked_sub(bytes).map(|rest| self.available = rest).is_some()
    }

    /// Gives back bytes that were taken. Returns the increment if a WINDOW_UPDATE is due. That depends on what the client
    /// has left, so bytes that other streams hold cannot delay it forever.
    #[inline]
    pub(super) fn release(&mut self, bytes: u32) -> Option<u32> {
        self.released += bytes;
        if self.released == 0 || self.released < self.available / 2 {
            return None;
        }
        self.available += self.released;
        Some(std::mem::take(&mut self.released))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn updates_are_batched_until_the_window_runs_low() {
        let mut window = ReceiveWindow::new(900);
        assert!(window.take(299));
        assert_eq!(window.release(299), None);
        assert!(window.take(1));
        assert_eq!(window.release(1), Some(300));
        assert!(window.take(900) && !window.take(1));
        assert_eq!((window.release(0), window.release(1)), (None, Some(1)));
    }
}
