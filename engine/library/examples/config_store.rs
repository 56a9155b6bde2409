//! A configuration store. One thread changes settings, and another keeps a copy of them up to date with a watch.
//!
//! ```sh
//! cargo run -p graven --example config_store -- DIRECTORY
//! ```

use std::collections::BTreeMap;
use std::error::Error;
use std::io::Write;
use std::path::Path;
use std::thread;

use graven::{Batch, Condition, KeyRange, Store};

const PREFIX: &str = "config/";

fn main() -> Result<(), Box<dyn Error>> {
    let dir = std::env::args().nth(1).unwrap_or_else(|| "config.graven".into());
    run(Path::new(&dir), &mut std::io::stdout())
}

pub(crate) fn run(dir: &Path, out: &mut impl Write) -> Result<(), Box<dyn Error>> {
    let store = Store::open(dir)?;

    // Write the defaults, unless an earlier run has left settings.
    let no_settings = Condition::empty(KeyRange::prefix(PREFIX));
    store.write_if([no_settings], Batch::new().put("config/host", "localhost").put("config/port", "80"))?;

    // Watch after a view's revision, and then read the view. The watcher holds the changes that happen meanwhile.
    let view = store.view()?;
    let watcher = store.watch_after(KeyRange::prefix(PREFIX), view.revision())?;
    let mut settings = BTreeMap::new();
    for entry in view.prefix(PREFIX) {
        let entry = entry?;
        settings.insert(text(entry.key), text(&entry.value));
    }
    writeln!(out, "revision {}: {settings:?}", view.revision())?;
    drop(view);

    let operator = thread::spawn(move || {
        store.put("config/debug", "on")?;
        // The watcher sees both changes of a batch together.
        store.write(Batch::new().put("config/host", "example.com").put("config/port", "443"))?;
        store.delete("config/debug")?;
        store.close()
    });

    // The loop ends when the store is closed.
    for events in watcher {
        let events = events?;
        for event in &events {
            match event.value() {
                Some(value) => settings.insert(text(event.key()), text(value)),
                None => settings.remove(&text(event.key())),
            };
        }
        writeln!(out, "revision {}: {settings:?}", events[0].revision())?;
    }
    Ok(operator.join().expect("the operator does not panic")?)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
