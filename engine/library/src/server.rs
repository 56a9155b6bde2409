//! The feature `server`: a whole member inside the program.

/// Needs the feature `server`. Three lines give a test an endpoint for any client of etcd's API:
///
/// ```
/// let server = graven::Server::start()?;
/// println!("connect to {}", server.endpoint());
/// server.stop()?;
/// # Ok::<(), graven::ServerError>(())
/// ```
///
/// With flags, it serves the directory of a closed [`Store`](crate::Store), and grows into a cluster:
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// graven::Store::open(&dir)?.put("greeting", "hello")?;
///
/// let first = graven::Server::start_with([format!("--data-dir={}", dir.path().display())])?;
/// let second = first.add_member(["--name=second"])?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
#[doc(inline)]
pub use ::server::EmbeddedServer as Server;

#[doc(inline)]
pub use ::server::EmbeddedError as ServerError;
