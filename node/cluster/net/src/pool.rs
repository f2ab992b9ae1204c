//! The threads of a server's data plane, each with a single-threaded runtime.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;

use futures_util::FutureExt;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

use crate::{Listener, Service};

/// Without optimization, as in the demo, a sharded SQL statement needs over the default of 2 MiB.
/// Only the pages that are used take memory.
const STACK_BYTES: usize = 8 << 20;

/// The size and name of a pool.
#[derive(Clone, Copy, Debug)]
pub struct PoolConfig {
    /// For logs and thread names.
    pub role: &'static str,
    /// 0 means one per CPU.
    pub threads: usize,
    /// The limit of each thread's `spawn_blocking` pool.
    pub max_blocking_threads: usize,
}

/// Threads that serve connections. Dropping the pool cancels all of their tasks.
pub struct WorkerPool {
    role: &'static str,
    workers: Workers,
    /// A thread exits when its sender is dropped.
    stops: Vec<oneshot::Sender<()>>,
    threads: Vec<JoinHandle<()>>,
    accepting: watch::Sender<bool>,
}

impl WorkerPool {
    /// # Errors
    /// When a thread or its runtime cannot be created.
    pub fn start(config: PoolConfig) -> io::Result<Self> {
        let PoolConfig { role, threads: count, max_blocking_threads } = config;
        let cpus = || std::thread::available_parallelism().map_or(1, usize::from);
        let (mut workers, mut stops, mut threads) = (Vec::new(), Vec::new(), Vec::new());
        for index in 0..if count == 0 { cpus() } else { count } {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .max_blocking_threads(max_blocking_threads)
                .build()?;
            workers.push(Worker { runtime: runtime.handle().clone(), load: Arc::default() });
            let (stop, stopped) = oneshot::channel();
            stops.push(stop);
            let thread = std::thread::Builder::new().name(format!("rung-{role}-{index}"));
            threads.push(thread.stack_size(STACK_BYTES).spawn(move || {
                let _ = runtime.block_on(rung_transport::run_data_thread(index, stopped));
                runtime.shutdown_background();
            })?);
        }
        let (workers, accepting) = (Workers(workers.into()), watch::Sender::new(true));
        Ok(Self { role, workers, stops, threads, accepting })
    }

    /// Serves the connections of a listener until [`WorkerPool::stop_accepting`].
    pub fn accept(&self, listener: Listener, service: impl Service) {
        let accept = listener.accept(self.role, self.workers.clone(), service);
        let mut accepting = self.accepting.subscribe();
        self.first().spawn(async move {
            tokio::select! {
                () = accept => {}
                _ = accepting.wait_for(|accepting| !accepting) => {}
            }
        });
    }

    /// Closes the listeners. Open connections are not affected.
    pub fn stop_accepting(&self) {
        self.accepting.send_replace(false);
    }

    /// Runs a task on the least loaded thread and counts it as load, like a connection.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let worker = self.workers.least_loaded();
        let counted = Counted::new(&worker.load);
        worker.runtime.spawn(task.map(move |()| drop(counted)));
    }

    /// The runtime of the least loaded thread, for a task that does not count as load.
    pub fn least_loaded(&self) -> &Handle {
        &self.workers.least_loaded().runtime
    }

    /// The runtime that accepts connections.
    pub fn first(&self) -> &Handle {
        &self.workers.0[0].runtime
    }

    /// The runtime of each thread.
    pub fn runtimes(&self) -> impl ExactSizeIterator<Item = &Handle> + Clone {
        self.workers.0.iter().map(|worker| &worker.runtime)
    }

    /// Cancels all tasks and blocks until the threads have exited and the ports are free.
    pub fn join(&mut self) {
        self.stops.clear();
        for thread in self.threads.drain(..) {
            // The panic hook has already reported a panic.
            let _ = thread.join();
        }
    }
}

pub(crate) struct Worker {
    pub runtime: Handle,
    pub load: Arc<AtomicUsize>,
}

/// Never empty. It does not keep the threads running, so their tasks may hold it.
#[derive(Clone)]
pub(crate) struct Workers(Arc<[Worker]>);

impl Workers {
    pub fn load(&self) -> usize {
        self.0.iter().map(|worker| worker.load.load(Ordering::Relaxed)).sum()
    }

    pub fn least_loaded(&self) -> &Worker {
        let least = self.0.iter().min_by_key(|worker| worker.load.load(Ordering::Relaxed));
        least.unwrap_or(&self.0[0])
    }
}

/// Adds one to a counter until it is dropped.
pub struct Counted(Arc<AtomicUsize>);

impl Counted {
    pub fn new(counter: &Arc<AtomicUsize>) -> Self {
        counter.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(counter))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{SocketAddr, TcpStream as Client};
    use std::time::{Duration, Instant};

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;
    use crate::Stream;

    const TIMEOUT: Duration = Duration::from_secs(30);

    /// Admits two connections. Answers `?` with its thread's name, panics at `!`, aborts at `x`.
    struct ThreadName;

    impl Service for ThreadName {
        type Permit = ();

        async fn admit(&self, load: usize) -> Option<()> {
            (load < 2).then_some(())
        }

        fn refusal(&self) -> &'static str {
            "server-full"
        }

        async fn serve(&self, stream: TcpStream, (): ()) {
            let mut stream = Stream::Tcp(stream);
            while let Ok(request) = stream.read_u8().await {
                assert_ne!(request, b'!', "requested by the test");
                if request == b'x' {
                    return stream.abort(0);
                }
                let name = std::thread::current().name().unwrap().to_owned();
                stream.write_all(name.as_bytes()).await.unwrap();
            }
        }
    }

    fn start() -> (WorkerPool, SocketAddr) {
        let config = PoolConfig { role: "test", threads: 2, max_blocking_threads: 1 };
        let pool = WorkerPool::start(config).unwrap();
        let listener = Listener::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = listener.address();
        pool.accept(listener, ThreadName);
        (pool, address)
    }

    fn send(mut client: &Client, request: u8) -> io::Result<String> {
        let mut name = [0; "rung-test-0".len()];
        client.set_read_timeout(Some(TIMEOUT))?;
        client.write_all(&[request])?;
        client.read_exact(&mut name)?;
        Ok(String::from_utf8_lossy(&name).into_owned())
    }

    fn wait_until(condition: impl Fn() -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !condition() {
            assert!(Instant::now() < deadline);
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn connections_are_balanced_and_limited_and_a_panic_frees_its_slot() {
        let (pool, address) = start();
        let [first, second, third] = [(); 3].map(|()| Client::connect(address).unwrap());
        assert_eq!(send(&first, b'?').unwrap(), "rung-test-0");
        assert_eq!(send(&second, b'?').unwrap(), "rung-test-1");
        assert_eq!(io::read_to_string(third).unwrap(), "server-full");

        assert!(send(&second, b'!').is_err());
        wait_until(|| pool.workers.load() == 1);
        assert_eq!(send(&Client::connect(address).unwrap(), b'?').unwrap(), "rung-test-1");
    }

    #[test]
    fn connections_outlive_the_listener_but_not_the_pool() {
        let (mut pool, address) = start();
        let client = Client::connect(address).unwrap();
        send(&client, b'?').unwrap();
        pool.stop_accepting();
        wait_until(|| Client::connect(address).is_err());
        send(&client, b'?').unwrap();
        pool.join();
        assert!(send(&client, b'?').is_err());
    }

    #[test]
    fn an_aborted_connection_is_reset() {
        let (_pool, address) = start();
        let error = send(&Client::connect(address).unwrap(), b'x').unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }
}
