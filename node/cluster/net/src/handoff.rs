//! Moves a connection to the thread that owns the state it works on.
//!
//! Waking another thread costs more than most requests do, so a connection that exchanges a
//! message with one task for every request should share that task's thread.

use std::io;

use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tracing::Instrument;

/// Runs a task on another runtime, in the current span. Dropping the future cancels the task, so
/// it stays owned by the pool that calls this.
///
/// # Errors
/// When the task panics, or its runtime stops.
pub async fn run_on<T: Send + 'static>(
    runtime: &Handle,
    task: impl Future<Output = T> + Send + 'static,
) -> io::Result<T> {
    let mut tasks = JoinSet::new();
    tasks.spawn_on(task.in_current_span(), runtime);
    Ok(tasks.join_next().await.ok_or(io::ErrorKind::Interrupted)??)
}

/// Like [`run_on`], for a task that takes over a socket.
///
/// # Errors
/// Also when the socket cannot be registered with the other runtime.
pub async fn serve_on<F: Future<Output: Send + 'static> + Send>(
    runtime: &Handle,
    stream: TcpStream,
    serve: impl FnOnce(TcpStream) -> F + Send + 'static,
) -> io::Result<F::Output> {
    let stream = stream.into_std()?;
    run_on(runtime, async move { Ok(serve(TcpStream::from_std(stream)?).await) }).await?
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::{Listener, PoolConfig, Service, WorkerPool};

    /// Answers each byte with the name of the thread that it has moved to.
    struct Moves(Handle);

    impl Service for Moves {
        type Permit = ();

        async fn admit(&self, _: usize) -> Option<()> {
            Some(())
        }

        async fn serve(&self, stream: TcpStream, (): ()) {
            let answer = |mut stream: TcpStream| async move {
                while stream.read_u8().await.is_ok() {
                    let name = std::thread::current().name().unwrap().to_owned();
                    stream.write_all(name.as_bytes()).await.unwrap();
                }
            };
            serve_on(&self.0, stream, answer).await.unwrap();
        }
    }

    #[test]
    fn a_connection_moves_with_its_unread_input_and_closes_with_its_first_pool() {
        let [mut first, second] = ["a", "b"].map(|role| {
            WorkerPool::start(PoolConfig { role, threads: 1, max_blocking_threads: 1 }).unwrap()
        });
        let listener = Listener::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let mut client = std::net::TcpStream::connect(listener.address()).unwrap();
        client.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        client.write_all(b"?").unwrap();
        first.accept(listener, Moves(second.first().clone()));
        let mut name = [0; 8];
        client.read_exact(&mut name).unwrap();
        assert_eq!(&name, b"rung-b-0");
        first.join();
        assert_eq!(client.read(&mut name).unwrap(), 0);
    }
}
