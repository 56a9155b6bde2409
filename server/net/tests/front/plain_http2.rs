//! Plain HTTP endpoints over HTTP/2.

use bytes::BytesMut;
use http::{Method, Request};
use net::front::loops::Protocols;

use crate::client::{Client, within};
use crate::echo::{Server, raw};

/// Status, content type, `Content-Length` and body.
type PlainResponse = (u16, String, String, String);

async fn send_request(client: &mut Client, method: Method, path: &str, body: &str) -> PlainResponse {
    let uri = format!("http://localhost{path}");
    let request = Request::builder().method(method).uri(uri).body(()).expect("a request");
    let (response, mut sending) = client.begin(request).await;
    sending.send_data(body.to_owned().into(), true).expect("open");
    read_response(response).await
}

async fn read_response(response: h2::client::ResponseFuture) -> PlainResponse {
    let response = within(response).await.expect("headers");
    let header = |name: &str| {
        let value = response.headers().get(name);
        value.map(|value| value.to_str().expect("text").to_owned()).unwrap_or_default()
    };
    let (status, kind, length) =
        (response.status().as_u16(), header("content-type"), header("content-length"));
    assert!(header("date").ends_with(" GMT"));
    let mut body = response.into_body();
    let mut text = Vec::new();
    while let Some(chunk) = within(body.data()).await {
        let chunk = chunk.expect("open");
        body.flow_control().release_capacity(chunk.len()).expect("open");
        text.extend_from_slice(&chunk);
    }
    (status, kind, length, String::from_utf8(text).expect("text"))
}

#[tokio::test]
async fn serves_endpoints_over_http_2_as_over_http_1() {
    let mut server = Server::start();
    let mut client = Client::open(server.address).await;
    let health = r#"{"health":"true","reason":""}"#;
    let (json, plain) = ("application/json", "text/plain; charset=utf-8");
    for (method, path, sent, status, kind, length, body) in [
        (Method::GET, "/health?x=y", "", 200, json, 29, health),
        (Method::HEAD, "/health", "", 200, json, 29, ""),
        (Method::GET, "/listener", "", 200, plain, 1, "7"),
        (Method::POST, "/body", "hello", 200, plain, 5, "hello"),
        (Method::PUT, "/health", "", 405, plain, 19, "Method Not Allowed\n"),
        (Method::GET, "/nothing", "", 404, plain, 19, "404 page not found\n"),
    ] {
        let expected = (status, kind.to_owned(), length.to_string(), body.to_owned());
        assert_eq!(send_request(&mut client, method.clone(), path, sent).await, expected, "{method} {path}");
    }
    let request = Request::get("http://localhost/later").body(()).expect("a request");
    client.ready().await;
    let (response, _) = client.send.send_request(request, true).expect("a stream");
    let id = server.held().await;
    server.completions.complete(id, Ok(raw(b"at last", &mut BytesMut::new())));
    assert_eq!(read_response(response).await.3, "at last");
    // gRPC still works on the same connection.
    assert_eq!(client.unary("/etcdserverpb.KV/Range", b"x").await.messages, ["x"]);
}

#[tokio::test]
async fn a_grpc_listener_serves_no_http_endpoints() {
    let server = Server::with(|_| {}, Protocols::GRPC);
    let mut client = Client::open(server.address).await;
    let request = Request::get("http://localhost/health").body(()).expect("a request");
    client.ready().await;
    let (response, _) = client.send.send_request(request, true).expect("a stream");
    assert_eq!(within(response).await.expect("headers").status(), 415);
}
