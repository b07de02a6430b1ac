//! The threads that serve clients, and the choice of one for a connection.
//!
//! A write on a client thread costs two wake-ups: one for the driver, and one for the response. Many
//! writes share them, but a few cost more than the driver's thread saves. A connection therefore
//! starts on a client thread, and runs on the driver's thread while it sends mostly such writes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Notify, mpsc};
use zkd_state::pipeline::Waker;

use super::turns::TurnQueue;

/// Number of inputs after which a connection's place is chosen again. A move costs about as much as
/// two writes.
const INPUTS_PER_CHOICE: u8 = 32;
/// Number of requests in flight from which writes share their wake-ups, even among eight threads.
const SHARED_WAKEUP_REQUESTS: usize = 64;

/// Where a connection's task runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    DriverThread,
    ClientThread,
}

/// Chooses the place of one connection from its recent inputs.
#[derive(Default)]
pub(super) struct PlaceChooser {
    inputs: u8,
    lone_writes: u8,
}

impl PlaceChooser {
    /// Records an input, and returns a place if a choice is due. If the input went to the driver,
    /// `outstanding` is the number of requests that the server then had in flight.
    pub(super) fn record(&mut self, outstanding: Option<usize>) -> Option<Place> {
        self.inputs += 1;
        self.lone_writes += u8::from(outstanding.is_some_and(|it| it < SHARED_WAKEUP_REQUESTS));
        (self.inputs == INPUTS_PER_CHOICE).then(|| {
            if std::mem::take(self).lone_writes >= INPUTS_PER_CHOICE / 2 {
                Place::DriverThread
            } else {
                Place::ClientThread
            }
        })
    }
}

/// Queue of the tasks that a client thread is to wake. Only the first entry of a batch costs a system
/// call.
type WakeQueue = mpsc::UnboundedSender<Arc<Notify>>;

/// Wakes the task of one connection.
#[derive(Default)]
pub(super) struct TaskWaker {
    /// A wake-up is stored here, so it also reaches a task that moves meanwhile.
    pub(super) notify: Arc<Notify>,
    /// `None` on the driver's thread.
    queue: Mutex<Option<WakeQueue>>,
}

impl Waker for TaskWaker {
    fn wake(&self) {
        match &*self.queue.lock() {
            Some(queue) => _ = queue.send(Arc::clone(&self.notify)),
            None => self.notify.notify_one(),
        }
    }
}

/// Pool of threads that serve clients. If it is empty, clients run on the driver's thread.
pub(crate) struct ClientThreads {
    driver: Handle,
    threads: Vec<ClientThread>,
    pub(super) turns: TurnQueue,
}

struct ClientThread {
    handle: Handle,
    wake_queue: WakeQueue,
    /// Number of connections that this thread serves.
    connections: Arc<AtomicUsize>,
}

impl ClientThread {
    fn start(number: usize) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (wake_queue, mut queued) = mpsc::unbounded_channel::<Arc<Notify>>();
        runtime.spawn(async move {
            let mut batch = Vec::new();
            while queued.recv_many(&mut batch, usize::MAX).await > 0 {
                batch.drain(..).for_each(|task| task.notify_one());
            }
        });
        std::thread::Builder::new()
            .name("clients".to_owned())
            .spawn(move || {
                zkd_state::metrics::striped::select_stripe(number);
                runtime.block_on(std::future::pending::<()>());
            })?;
        Ok(Self {
            handle,
            wake_queue,
            connections: Arc::default(),
        })
    }
}

impl ClientThreads {
    /// Starts `count` threads, which run until the process exits. Call it in the driver's runtime.
    ///
    /// # Errors
    /// If a thread cannot be created.
    pub(crate) fn start(count: usize) -> io::Result<Self> {
        Ok(Self {
            driver: Handle::current(),
            threads: (0..count)
                .map(ClientThread::start)
                .collect::<io::Result<_>>()?,
            turns: TurnQueue::new(count.max(1)),
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.threads.is_empty()
    }

    /// Waits until this thread and each client thread has polled its sockets, and has run the tasks
    /// of those that were ready.
    pub(super) async fn poll_sockets(&self) {
        tokio::task::yield_now().await;
        for thread in &self.threads {
            let _ = thread.handle.spawn(tokio::task::yield_now()).await;
        }
    }

    /// Spawns `serve(socket)` at `place`. Of the client threads, it takes the one with the fewest
    /// connections.
    pub(super) fn spawn<F>(
        &self,
        place: Place,
        (socket, waker): (TcpStream, &TaskWaker),
        serve: impl FnOnce(io::Result<TcpStream>) -> F + Send + 'static,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        if self.is_empty() {
            tokio::spawn(serve(Ok(socket)));
            return;
        }

        // The runtime of the thread that polls the socket must register it.
        let socket = socket.into_std();
        let task = async move { serve(socket.and_then(TcpStream::from_std)).await };

        let load = |thread: &&ClientThread| thread.connections.load(Ordering::Relaxed);
        let thread = self.threads.iter().min_by_key(load);
        let thread = thread.filter(|_| place == Place::ClientThread);
        *waker.queue.lock() = thread.map(|thread| thread.wake_queue.clone());
        let Some(thread) = thread else {
            self.driver.spawn(task);
            return;
        };

        let connections = Arc::clone(&thread.connections);
        connections.fetch_add(1, Ordering::Relaxed);
        // Boxed, because a future that awaits another one by value has space for it twice.
        let task = Box::pin(task);
        thread.handle.spawn(async move {
            task.await;
            connections.fetch_sub(1, Ordering::Relaxed);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_connection_with_mostly_lone_writes_runs_on_the_drivers_thread() {
        let mut chooser = PlaceChooser::default();
        for (writes, outstanding, place) in [
            (16, 63, Place::DriverThread),
            (15, 63, Place::ClientThread),
            (32, 64, Place::ClientThread),
            (32, 1, Place::DriverThread),
            (0, 0, Place::ClientThread),
        ] {
            let inputs = (0..32).map(|number| (number < writes).then_some(outstanding));
            let choices = Vec::from_iter(inputs.filter_map(|input| chooser.record(input)));
            assert_eq!(choices, [place], "{writes} {outstanding}");
        }
    }
}
