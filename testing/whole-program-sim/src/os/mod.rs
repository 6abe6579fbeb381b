//! The operating system that the simulated processes see: its clock, random numbers, network and threads. Everything
//! that it does follows from the seed, so a run repeats exactly.

pub(crate) mod clock;
#[cfg(target_os = "linux")]
mod libc;
pub(crate) mod network;
pub(crate) mod process;
pub(crate) mod random;
mod threads;

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use tercet_os::simulation::{self, BoxFuture, Listener, Simulator, Stream};

/// Starts this program again without address space randomization, unless that is off already. hashbrown seeds its maps
/// with addresses, so a seed would otherwise not repeat exactly. Child processes inherit the setting.
#[cfg(target_os = "linux")]
pub(crate) fn fix_addresses() -> io::Result<()> {
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    if !libc::stop_randomizing_addresses()? {
        return Ok(());
    }
    Err(Command::new(std::env::current_exe()?).args(std::env::args_os().skip(1)).exec())
}

/// Replaces this process's clock, randomness and network by simulated ones that follow from `seed`.
pub(crate) fn simulate(seed: u64) {
    random::seed(seed);
    #[cfg(target_os = "linux")]
    libc::replace();
    simulation::install(&Os);
}

struct Os;

impl Simulator for Os {
    fn listen(&self, address: SocketAddr) -> io::Result<Arc<dyn Listener>> {
        network::listen(address)
    }

    fn connect(&self, address: &str) -> BoxFuture<io::Result<Box<dyn Stream>>> {
        Box::pin(network::connect(address.to_owned()))
    }

    fn run_blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<()> {
        Box::pin(threads::run(work))
    }

    fn block_on(&self, future: Pin<&mut dyn Future<Output = ()>>) {
        threads::block_on(future);
    }
}
