//! The limits of the JSON gateway, and how it identifies callers.

use http::Request;
use net::front::grpc::Services;
use net::front::http::HttpRequest;

use super::member::{Running, run};
use super::untrusted_input::send;
use super::users::Users;

/// A browser presents its user's certificate for any page, so a foreign page must not be authenticated by it.
#[test]
fn s13_a_certificate_does_not_authenticate_a_foreign_page() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        Users::begin(&member).await;
        for (origin, expected) in [
            (None, true),
            (Some("https://member:2379"), true),
            (Some("https://member:2380"), false),
            (Some("http://member:2379"), false),
            (Some("https://elsewhere.example"), false),
            (Some("null"), false),
        ] {
            let headers =
                [("host", "member:2379")].into_iter().chain(origin.map(|origin| ("origin", origin)));
            let head = HttpRequest {
                method: "POST".into(),
                path: "/v3/kv/range".into(),
                headers: headers.map(|(name, value)| (name.to_owned(), value.into())).collect(),
                secure: true,
                common_name: Some("root".into()),
                ..HttpRequest::default()
            };
            let rpc = member.services.rpc(&head).unwrap();
            assert_eq!(rpc.metadata.may_use_certificate(), expected, "{origin:?}");
        }
        member.stop();
    });
}

fn put_of(bytes: usize) -> String {
    format!(r#"{{"key":"YQ==","value":"{}"}}"#, "AAAA".repeat(bytes / 3))
}

#[test]
fn bodies_have_the_limits_of_requests() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        for (bytes, status, text) in [
            (1_500_000, 200, "revision"),
            (1_600_000, 400, "etcdserver: request is too large"),
            (2_400_000, 429, "grpc: received message larger than max"),
        ] {
            let (got, body) = send(&member, "POST", "/v3/kv/put", "", &put_of(bytes));
            assert!(got == status && body.contains(text), "{bytes}: {got} {body}");
        }
        member.stop();
    });
}

/// Browsers use HTTP/2 over TLS.
#[test]
fn http_2_reaches_the_gateway_too() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let socket = tokio::net::TcpStream::connect(member.address).await.unwrap();
        let (mut client, connection) = h2::client::handshake(socket).await.unwrap();
        tokio::spawn(connection);
        let mut send = async |path: &str, body: &'static str| {
            let request = Request::post(format!("http://h{path}")).header("content-type", "application/json");
            let (response, mut sending) = client.send_request(request.body(()).unwrap(), false).unwrap();
            sending.send_data(body.into(), true).unwrap();
            let mut response = response.await.unwrap();
            let mut body = Vec::new();
            while let Some(chunk) = response.body_mut().data().await {
                body.extend_from_slice(&chunk.unwrap());
            }
            (response.status().as_u16(), serde_json::from_slice::<serde_json::Value>(&body).unwrap())
        };
        assert_eq!(send("/v3/kv/put", r#"{"key":"YQ==","value":"Yg=="}"#).await.0, 200);
        let (status, body) = send("/v3/kv/range", r#"{"key":"YQ=="}"#).await;
        assert_eq!((status, &body["kvs"][0]["value"]), (200, &"Yg==".into()), "{body}");
        let (status, body) = send("/v3/kv/range", "{}").await;
        assert_eq!((status, &body["message"]), (400, &"etcdserver: key is not provided".into()), "{body}");
        member.stop();
    });
}
