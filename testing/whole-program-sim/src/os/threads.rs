//! Runs the simulated processes' blocking work, on threads that take turns with the task that started them.
//!
//! Such a thread runs only while its task is being polled, and the task waits for it meanwhile. So one thread runs at
//! any time, and the order depends on nothing but the seed.

use std::cell::OnceCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::task::{Context, Poll, Waker};
use std::thread;

use tercet_common::mutants::{self, Mutant};
use tokio::runtime::Handle;

/// The channels through which a blocking thread receives its turns from the task that started it, and hands them back.
struct Turns {
    /// The channel on which the thread is given a turn. Each turn comes with the waker by which the thread asks for
    /// another.
    given: Receiver<Waker>,
    ended: Sender<Poll<()>>,
    waker: std::cell::RefCell<Waker>,
}

thread_local! {
    static TURNS: OnceCell<Turns> = const { OnceCell::new() };
}

impl Turns {
    fn await_next(&self) {
        match self.given.recv() {
            Ok(waker) => drop(self.waker.replace(waker)),
            // The process has crashed.
            Err(_) => loop {
                thread::park();
            },
        }
    }

    fn end(&self, progress: Poll<()>) {
        self.ended.send(progress).expect("the task waits during a turn");
    }
}

pub(super) async fn run(work: Box<dyn FnOnce() + Send>) {
    let ((give, given), (ended, ends), runtime) = (channel(), channel(), Handle::current());
    let mutant = Mutant::ALL.iter().copied().find(|mutant| mutants::on(*mutant));
    let thread = thread::spawn(move || {
        mutants::switch(mutant);
        TURNS.with(|turns| {
            let turns = turns.get_or_init(|| Turns { given, ended, waker: Waker::noop().clone().into() });
            turns.await_next();
            let _entered = runtime.enter();
            work();
            turns.end(Poll::Ready(()));
        });
    });
    poll_fn(move |cx| {
        give.send(cx.waker().clone()).expect("the thread waits for its turn");
        ends.recv().expect("the thread ends its turn")
    })
    .await;
    // The next thread gets the same stack every time.
    thread.join().expect("a panic ends the process");
}

pub(super) fn block_on(mut future: Pin<&mut dyn Future<Output = ()>>) {
    TURNS.with(|turns| {
        let turns = turns.get().expect("only blocking work blocks");
        while future.as_mut().poll(&mut Context::from_waker(&turns.waker.borrow())).is_pending() {
            turns.end(Poll::Pending);
            turns.await_next();
        }
    });
}
