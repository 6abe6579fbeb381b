//! Work that must not occupy the threads of the runtime.

use std::any::Any;
use std::io;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::mpsc::Receiver;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::{JoinError, JoinHandle};

/// As [`tokio::task::spawn_blocking`]. The work waits for futures with [`block_on`].
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    Blocking { task: spawn_erased(Box::new(|| Box::new(work()))), output: PhantomData }
}

/// Waits for the output of [`spawn_blocking`]. The work goes on if this is dropped.
pub struct Blocking<T> {
    task: JoinHandle<Erased>,
    output: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let ended = Pin::new(&mut self.task).poll(context);
        ended.map_ok(|output| *output.downcast().expect("the work returns this type"))
    }
}

type Erased = Box<dyn Any + Send>;

/// It is not generic, so that tokio's code for a task is compiled once for all callers.
fn spawn_erased(work: Box<dyn FnOnce() -> Erased + Send>) -> JoinHandle<Erased> {
    #[cfg(feature = "simulation")]
    if let Some(simulator) = crate::simulation::installed() {
        let (tell, told) = tokio::sync::oneshot::channel();
        let running = simulator.run_blocking(Box::new(move || drop(tell.send(work()))));
        return tokio::spawn(async {
            running.await;
            told.await.expect("the work has not panicked")
        });
    }
    tokio::task::spawn_blocking(work)
}

/// As [`Handle::block_on`], for work that [`spawn_blocking`] has started.
pub fn block_on<T>(runtime: &Handle, future: impl Future<Output = T>) -> T {
    #[cfg(feature = "simulation")]
    if let Some(simulator) = crate::simulation::installed() {
        let mut output = None;
        simulator.block_on(std::pin::pin!(async { output = Some(future.await) }));
        return output.expect("the future has ended");
    }
    runtime.block_on(future)
}

/// As [`Receiver::recv_timeout`], for work that [`spawn_blocking`] has started. It needs no runtime, and so also
/// ends while that shuts down.
pub fn recv_timeout<T>(receiver: &Receiver<T>, timeout: Duration) -> Option<T> {
    #[cfg(feature = "simulation")]
    if crate::simulation::installed().is_some() {
        let received = async {
            loop {
                match receiver.try_recv() {
                    Err(std::sync::mpsc::TryRecvError::Empty) => {
                        tokio::time::sleep(Duration::from_millis(4)).await
                    }
                    received => return received.ok(),
                }
            }
        };
        return block_on(&Handle::current(), tokio::time::timeout(timeout, received)).ok()?;
    }
    receiver.recv_timeout(timeout).ok()
}

/// A runtime with one thread of its own, which ends when this is dropped. A simulator has no
/// threads to give, so there it stands for the current runtime.
pub struct RuntimeThread(Option<Runtime>);

impl RuntimeThread {
    pub fn start(name: &str) -> io::Result<(Self, Handle)> {
        #[cfg(feature = "simulation")]
        if crate::simulation::installed().is_some() {
            return Ok((Self(None), Handle::current()));
        }
        let runtime = Builder::new_multi_thread().worker_threads(1).thread_name(name).enable_all().build()?;
        let handle = runtime.handle().clone();
        Ok((Self(Some(runtime)), handle))
    }
}

impl Drop for RuntimeThread {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
