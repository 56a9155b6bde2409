//! All buckets, keys and values of a file as text.

use std::fmt::Write as _;

use state::bolt::{Bucket, Entry, Error, Reader, Source};

pub(crate) fn listing<S: Source>(reader: &Reader<S>) -> Result<String, Error> {
    let mut text = String::new();
    list(reader, reader.root(), &mut text)?;
    Ok(text)
}

fn list<S: Source>(reader: &Reader<S>, bucket: Bucket, text: &mut String) -> Result<(), Error> {
    let mut cursor = reader.cursor(bucket)?;
    while let Some(entry) = cursor.next()? {
        match entry {
            Entry::Record { key, value } => {
                let sum = value.iter().fold(0xcbf2_9ce4_8422_2325_u64, |sum, byte| {
                    (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
                });
                line(text, format_args!("{} = {} bytes, {sum:016x}", hex(key), value.len()));
            }
            Entry::Bucket { name, bucket } => {
                let name = hex(name);
                line(text, format_args!("{name} has, at {}:", bucket.sequence));
                list(reader, bucket, text)?;
                line(text, format_args!("{name} ends"));
            }
        }
    }
    Ok(())
}

fn line(text: &mut String, line: std::fmt::Arguments<'_>) {
    writeln!(text, "{line}").expect("writing to a String succeeds");
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a String succeeds");
        text
    })
}
