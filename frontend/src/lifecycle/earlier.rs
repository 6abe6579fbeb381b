//! Notices processes of release 0.8.0, which would take blessed keys and expiring set members for damage.

use tercet_ring::detector::Health;

use super::driver::Driver;

/// The first stored format that has blessed keys and expiring set members.
const FORMAT_WITH_BLESSINGS: u32 = 18;

impl Driver {
    /// Tells the gateways whether such a process runs in the cluster. One that is down does not count, or the loss of a
    /// single machine would stop these commands.
    pub(super) fn check_releases(&self) {
        let members = self.membership.subscribe();
        let members = members.borrow();
        let running = members.workers.iter().filter(|worker| worker.health != Health::Dead);
        let workers = running.filter_map(|worker| Some(worker.seen.as_ref()?.report.stored_format));
        let mut formats = workers.chain(self.others().map(|frontend| frontend.stored_format));
        self.instance.gateways.resp.hub().set_earlier_release(formats.any(|it| it < FORMAT_WITH_BLESSINGS));
    }
}
