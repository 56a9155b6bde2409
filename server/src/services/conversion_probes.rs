//! The probes of a member that is converting etcd's directory: it is alive, and not ready.

use bytes::Bytes;
use net::front::grpc::{Call, Outcome, Services, Status, Stream, StreamWaker};
use net::front::http::{HttpOutcome, HttpRequest, HttpResponse};

use crate::member::NOT_PROPOSED;

const REASON: &str = "converting etcd's data";

pub(crate) struct ConversionProbes;

impl Services for ConversionProbes {
    fn unary(&self, _: Call<'_>, _: Bytes) -> Outcome {
        NOT_PROPOSED.into()
    }

    fn open_stream(&self, _: Call<'_>, _: StreamWaker) -> Result<Box<dyn Stream>, Status> {
        Err(NOT_PROPOSED)
    }

    fn http(&self, request: HttpRequest) -> HttpOutcome {
        // Liveness probes from before `/livez` use this query.
        let is_local = request.query_values("serializable").first().is_some_and(|value| value == "true");
        match request.path.split('/').nth(1).unwrap_or_default() {
            "livez" => HttpResponse::text(200, "ok\n"),
            "health" if is_local => HttpResponse::text(200, r#"{"health":"true","reason":""}"#),
            "health" => {
                HttpResponse::text(503, format!("{{\"health\":\"false\",\"reason\":\"{REASON}\"}}\n"))
            }
            _ => HttpResponse::text(503, format!("{REASON}\n")),
        }
        .into()
    }
}
