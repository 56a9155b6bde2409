//! The buffers of a loop, which an HTTP/2 connection borrows for one turn.

use bytes::BytesMut;

use crate::http2::server::{Connection as Protocol, Fields};

#[derive(Default)]
pub(crate) struct Buffers {
    pub(crate) input: BytesMut,
    pub(crate) encrypted_input: Vec<u8>,
    output: Vec<u8>,
    pub(crate) fields: Fields,
}

impl Buffers {
    pub(crate) fn lend_output(&mut self, protocol: &mut Protocol) {
        protocol.swap_buffer(&mut self.output);
    }

    /// A connection whose socket is full keeps the buffer until a later turn.
    pub(crate) fn take_output_back(&mut self, protocol: &mut Protocol) {
        let mut returned = Vec::new();
        protocol.swap_buffer(&mut returned);
        if returned.capacity() > self.output.capacity() {
            self.output = returned;
        }
    }
}
