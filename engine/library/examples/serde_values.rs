//! A table whose values are structs, stored as JSON by serde.
//!
//! ```sh
//! cargo run -p graven --features serde --example serde_values
//! ```

use std::error::Error;
use std::io::Write;

use graven::{Json, Store, TableDefinition};
use serde::{Deserialize, Serialize};

const USERS: TableDefinition<u64, Json<User>> = TableDefinition::new("users");

#[derive(Serialize, Deserialize)]
struct User {
    name: String,
    languages: Vec<String>,
}

fn main() -> Result<(), Box<dyn Error>> {
    run(&mut std::io::stdout())
}

fn run(out: &mut impl Write) -> Result<(), Box<dyn Error>> {
    let store = Store::temporary()?;
    let users = store.table(USERS)?;
    let ada = User { name: "Ada".into(), languages: vec!["English".into(), "French".into()] };
    users.put(1, &ada)?;
    // Another program may have stored something else.
    store.put(users.key(2), r#"{"name": "Grace"}"#)?;

    for user in users.range(..)? {
        match user {
            Ok((id, Json(user))) => {
                writeln!(out, "{id}: {} speaks {}", user.name, user.languages.join(" and "))?
            }
            Err(graven::Error::Decode { key, .. }) => {
                writeln!(out, "{}: unreadable", users.decode_key(key)?)?
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

#[test]
fn prints_the_valid_user_and_names_the_other() {
    let mut out = Vec::new();
    run(&mut out).unwrap();
    assert_eq!(String::from_utf8(out).unwrap(), "1: Ada speaks English and French\n2: unreadable\n");
}
