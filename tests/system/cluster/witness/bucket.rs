//! An S3 bucket on loopback with one object, which a member's process can reach.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

pub(crate) const URL: &str = "s3://bucket/shop-17";

/// What the bucket does with `If-Match` and `If-None-Match`.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Conditions {
    Honored,
    Ignored,
}

pub(crate) struct Bucket {
    address: SocketAddr,
    object: Arc<Mutex<Object>>,
}

#[derive(Default)]
struct Object {
    contents: Option<String>,
    /// The number of writes, which is also the ETag.
    version: u64,
}

impl Bucket {
    pub(crate) fn start(conditions: Conditions) -> io::Result<Self> {
        Self::with_delay(conditions, Duration::ZERO)
    }

    /// Each request takes this long.
    pub(super) fn with_delay(conditions: Conditions, delay: Duration) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let bucket = Self { address: listener.local_addr()?, object: Arc::default() };
        let object = bucket.object.clone();
        thread::spawn(move || {
            while let Ok((stream, _)) = listener.accept() {
                let object = object.clone();
                thread::spawn(move || {
                    thread::sleep(delay);
                    serve(&stream, &object, conditions)
                });
            }
        });
        Ok(bucket)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// The endpoint and made-up keys, so that a member looks for no others.
    pub(crate) fn environment(&self) -> Vec<(String, String)> {
        let endpoint = format!("http://{}", self.address);
        let variables = [
            ("AWS_ENDPOINT", endpoint.as_str()),
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("NO_PROXY", "127.0.0.1"),
        ];
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    }

    pub(super) fn set_contents(&self, contents: String) {
        let mut object = self.object.lock().unwrap();
        object.contents = Some(contents);
        object.version += 1;
    }

    pub(super) fn contents(&self) -> Option<String> {
        self.object.lock().unwrap().contents.clone()
    }
}

/// Serves one request.
fn serve(mut stream: &TcpStream, object: &Mutex<Object>, conditions: Conditions) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let headers = head.iter().filter_map(|line| line.split_once(": "));
    let headers: BTreeMap<_, _> = headers.map(|(name, value)| (name.to_lowercase(), value)).collect();
    let mut body = vec![0; headers.get("content-length").map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body)?;

    let mut object = object.lock().unwrap();
    let etag = object.contents.as_ref().map(|_| format!("\"{}\"", object.version));
    let holds = headers.get("if-match").is_none_or(|expected| etag.as_deref() == Some(*expected))
        && (etag.is_none() || !headers.contains_key("if-none-match"));
    let request = head.first().and_then(|line| line.strip_suffix(" HTTP/1.1")).unwrap_or_default();
    let (status, contents) = match request {
        "GET /bucket/shop-17" => object.contents.clone().map_or((404, String::new()), |found| (200, found)),
        "PUT /bucket/shop-17" if !holds && conditions == Conditions::Honored => (412, String::new()),
        "PUT /bucket/shop-17" => {
            object.contents = Some(String::from_utf8(body).unwrap());
            object.version += 1;
            (200, String::new())
        }
        "DELETE /bucket/shop-17" => {
            object.contents = None;
            (204, String::new())
        }
        "POST /bucket?delete" => {
            object.contents = None;
            (200, "<DeleteResult><Deleted><Key>shop-17</Key></Deleted></DeleteResult>".to_owned())
        }
        _ => (403, String::new()),
    };
    let response = format!(
        "HTTP/1.1 {status} \r\nConnection: close\r\nETag: \"{}\"\r\nLast-Modified: Fri, 15 Jan 2027 08:00:00 GMT\r\n\
         Content-Length: {}\r\n\r\n{contents}",
        object.version,
        contents.len()
    );
    drop(object);
    stream.write_all(response.as_bytes())
}
