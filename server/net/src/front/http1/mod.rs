//! HTTP/1.1 connections: endpoints such as `/health` and `/metrics`, and the JSON gateway, also over WebSocket.

mod body;
mod connection;
mod gateway;
mod websocket;

#[cfg(feature = "testing")]
pub(crate) use connection::length_of_head;
pub(crate) use connection::serve;
