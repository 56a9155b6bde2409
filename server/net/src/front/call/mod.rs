//! Calls, independent of the HTTP version that carries them, and the state that the connections of one loop share.
//!
//! The services see a narrow interface: a [`Call`] and request bytes in, a [`Frame`] or a [`Status`] out.
//!
//! ```text
//!   connection (one task on one loop)
//!     request --> Services::unary --+--> Outcome::Ready(frame) --> appended to the connection's output
//!                                   +--> Outcome::Pending . . . .  CompletionBatch::flush (apply stage)
//!     request --> Services::open_stream --> Box<dyn Stream>        StreamWaker::wake (any thread)
//!                                             StreamOut: send, finish, ready, wake_at
//!   end of the turn: one write
//! ```
//!
//! Start with `service.rs` (the interface) and `lifecycle.rs` (how a transport uses it).

mod batch;
mod browser;
mod budget;
mod call_log;
mod cancellation;
mod connection_bytes;
mod counters;
mod durations;
mod event_loop;
mod frame;
mod gateway;
mod gateway_codec;
mod http_message;
mod idle_buffers;
mod inbox;
mod lifecycle;
pub(crate) mod metadata;
mod method;
mod nested_stream;
mod observer;
mod options;
mod pacer;
mod service;
mod single_client;
mod slow_clients;
mod standby;
pub(crate) mod timeout_header;
mod turn;

pub use browser::{ForeignPage, OwnNames};
pub use budget::{Claim, MemoryBudget, OVERDRAFT_FACTOR, Reservation};
pub use call_log::{CallLog, CallRecord, NewCall};
pub use cancellation::{Cancellation, Cancellations};
pub(crate) use connection_bytes::{REPORT_STEP, RequestBytes, UnsentBytes};
pub(crate) use counters::ClientCounter;
pub use counters::Counters;
pub(crate) use errors::STOPPED;
pub(crate) use event_loop::{Buffers, ConnectionGuard, EventLoop, Mailbox};
pub(crate) use frame::Pieces;
pub use frame::{Frame, FrameBuilder, PieceSource};
pub(crate) use gateway::{GatewayCall, GatewayTransport, ResponsePart};
pub use gateway_codec::{GatewayCodec, GatewayRpc};
pub(crate) use http_message::{HttpContext, http_date};
pub use http_message::{HttpOutcome, HttpRequest, HttpResponse, ResponseFn};
#[cfg(feature = "testing")]
pub(crate) use inbox::InboxContents;
pub use inbox::LoopId;
pub(crate) use inbox::{Completion, Inbox, InboxItem, Inboxes, WakeTarget};
pub(crate) use lifecycle::{
    ActiveCall, CLIENT_CANCELED, DEADLINE_EXPIRED, Dispatch, Expiry, StreamEvent, StreamHandler, start_span,
};
pub use metadata::Metadata;
pub use method::{Kind, Method};
pub use nested_stream::NestedStream;
pub use observer::{ConnectionObserver, MovedObserver, NewConnection, OnResponse};
pub use options::Options;
pub use pacer::Pacer;
pub(crate) use server_base::grpc::errors;
pub(crate) use server_base::grpc::framing::PREFIX_BYTES;
pub use server_base::grpc::{Code, LARGE_RESPONSE_BYTES, Status};
pub(crate) use service::StreamState;
pub use service::{Call, CallId, CallTimer, Outcome, Services, Stream, StreamOut, StreamWaker, Timeout};
pub(crate) use slow_clients::Wait;
pub(crate) use standby::{DetachedConnection, Standby, WriteSlot, is_thread_replaced, until_replaced};
pub(crate) use turn::TimeSlice;
