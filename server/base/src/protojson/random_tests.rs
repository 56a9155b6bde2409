//! Random valid and invalid messages: a round trip changes nothing, and no input crashes the reader.

use api::schema::{CALLS, Enum, Field, Kind, Message};
use bytes::BytesMut;
use harness::test_size::sized;
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::protojson::{Values, append_text, read, write};

fn object(rng: &mut ChaCha8Rng, of: &'static Message, depth: usize, out: &mut String) {
    out.push('{');
    let mut oneofs = Vec::new();
    for field in of.fields {
        let is_deep = matches!(field.kind, Kind::Message(_)) && depth == 0;
        let is_taken = field.oneof.is_some_and(|oneof| oneofs.contains(&oneof));
        if is_deep || is_taken || rng.random_ratio(1, 3) {
            continue;
        }
        oneofs.extend(field.oneof);
        if !out.ends_with('{') {
            out.push(',');
        }
        out.push_str(&format!("\"{}\" : ", if rng.random() { field.name } else { field.json_name }));
        if !field.repeated {
            value(rng, field, depth, out);
            continue;
        }
        out.push('[');
        for at in 0..rng.random_range(0..3) {
            if at > 0 {
                out.push(',');
            }
            value(rng, field, depth, out);
        }
        out.push(']');
    }
    out.push('}');
}

fn value(rng: &mut ChaCha8Rng, field: &'static Field, depth: usize, out: &mut String) {
    let number = rng.random::<u64>() >> rng.random_range(0..64);
    match &field.kind {
        Kind::Message(of) => object(rng, of, depth - 1, out),
        Kind::Bool => out.push_str(if rng.random() { "true" } else { "false" }),
        Kind::Int32 => out.push_str(&(number as i32).to_string()),
        Kind::Uint32 => out.push_str(&(number as u32).to_string()),
        Kind::Int64 => out.push_str(&format!("\"{}\"", number.cast_signed())),
        Kind::Uint64 => out.push_str(&number.to_string()),
        Kind::Enum(Enum(values)) => {
            let (name, number) = values[rng.random_range(0..values.len())];
            out.push_str(&if rng.random() { format!("\"{name}\"") } else { number.to_string() });
        }
        Kind::String => {
            let text: String = (0..rng.random_range(0..9)).map(|_| char::from(rng.random::<u8>())).collect();
            append_text(&text, out);
        }
        Kind::Bytes => {
            const LETTERS: &[u8] = b"ABCXYZabcxyz0189";
            let letter = |_| char::from(LETTERS[rng.random_range(0..LETTERS.len())]);
            let text: String = (0..4 * (number as usize % 9)).map(letter).collect();
            append_text(&text, out);
        }
    }
}

fn values(chunks: &[&[u8]]) -> Vec<Result<Vec<u8>, String>> {
    let (mut input, mut scan, mut found) = (BytesMut::new(), Values::default(), Vec::new());
    for (at, chunk) in chunks.iter().enumerate() {
        input.extend_from_slice(chunk);
        loop {
            match scan.next(&mut input, at + 1 == chunks.len()) {
                Ok(Some(value)) => found.push(Ok(value.to_vec())),
                Ok(None) => break,
                Err(text) => {
                    found.push(Err(text));
                    return found;
                }
            }
        }
    }
    found
}

#[test]
fn random_json_round_trips_or_is_rejected() {
    let seed = harness::test_size::seed(1);
    let messages: usize = sized(500, 3000);
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let (mut kept, mut rejected) = (0, 0);
    for number in 0..messages {
        let call = &CALLS[rng.random_range(0..CALLS.len())];
        let of = if rng.random() { call.request } else { call.response };
        let mut json = String::new();
        object(&mut rng, of, 4, &mut json);
        let position = format!("seed {seed}, message {number}: {} {json}", of.name);
        let bytes = read(json.as_bytes(), of).unwrap_or_else(|why| panic!("{why}: {position}"));
        let mut written = String::new();
        write(&bytes, of, &mut written).unwrap_or_else(|| panic!("not written: {position}"));
        let again = read(written.as_bytes(), of).unwrap_or_else(|why| panic!("{why}: {position}"));
        let mut twice = String::new();
        write(&again, of, &mut twice).unwrap_or_else(|| panic!("not written again: {position}"));
        assert_eq!(written, twice, "{position}");

        let mut wrong = json.into_bytes();
        for _ in 0..rng.random_range(1..4) {
            let at = rng.random_range(0..wrong.len());
            let byte = b"{}[]\",:\\u-+.0e1tn \n\xff\xc3"[rng.random_range(0..20)];
            match rng.random_range(0..3) {
                0 => wrong[at] = byte,
                1 => wrong.insert(at, byte),
                _ => wrong.truncate(at + 1),
            }
        }
        let cut = rng.random_range(0..=wrong.len());
        let found = values(&[&wrong]);
        assert_eq!(found, values(&[&wrong[..cut], &wrong[cut..]]), "cut at {cut}: {}", wrong.escape_ascii());
        for value in found.into_iter().flatten() {
            match read(&value, of) {
                Ok(bytes) => {
                    kept += 1;
                    write(&bytes, of, &mut String::new()).expect("the bytes were parsed as this message");
                }
                Err(_) => rejected += 1,
            }
        }
        // Random bytes must not crash the writer.
        let mut noise = vec![0; rng.random_range(0..40)];
        rng.fill_bytes(&mut noise);
        let _ = write(&noise, of, &mut String::new());
    }
    assert!(kept > messages / 100 && rejected > messages / 100, "{kept} kept, {rejected} rejected");
}
